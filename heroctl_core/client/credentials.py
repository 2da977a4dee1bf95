"""What a client shows to a node, and how it knows one: a token, a login name, certificates."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..errors import HeroctlError, UsageError
from .dialing import Target, fault_of
from .discovery import Found, token_in
from .local_socket import LOGIN_HEADER, login_name

if TYPE_CHECKING:
    from ssl import SSLContext


class Credentials:
    """Of one client. A token is sent over the network only: on a unix socket the node knows from
    the kernel who calls."""

    def __init__(self, found: Found) -> None:
        self._token_file = None if found.token else found.token_file
        self._tls = found.tls
        self.token = _checked(found.token)
        self._lines: dict[Target, str] = {}
        if self._token_file is not None:
            self._read()
        self._context: SSLContext | None = None

    def lines(self, node: Target) -> str:
        """The headers that each request to a node has."""
        known = self._lines  # first: with another token comes another dict
        if (lines := known.get(node)) is None:
            if node.is_local:
                lines = f"Host: localhost\r\n{LOGIN_HEADER}: {login_name()}\r\n"
            else:
                lines = f"Host: {node.url.authority}\r\n"
                lines += f"Authorization: Bearer {self.token}\r\n" if self.token else ""
            known[node] = lines = f"{lines}Accept: application/json\r\n"
        return lines

    def has_other(self, token: str | None) -> bool:
        """Whether there is another token than that one, which opens nothing any more: another
        thread has read it, or the file has it by now."""
        if self.token == token and self._token_file is not None:
            self._read()
        return self.token != token

    def _read(self) -> None:
        assert self._token_file is not None
        self.token, self._lines = _checked(token_in(self._token_file, "token_file")), {}

    def context(self, node: Target) -> SSLContext | None:
        """For a connection over TLS. ConfigError for files that cannot be used."""
        if not node.has_tls:
            return None
        context = self._context  # once: another thread may take it away, and None means no TLS
        if context is None:
            context = self._context = self._tls.context()
        return context

    def fault_of(self, error: OSError, node: Target) -> HeroctlError:
        """Why there is no connection. The files are read again for the next one: they may have been
        renewed."""
        self._context = None
        return fault_of(error, node, self._tls)


def _checked(token: str | None) -> str | None:
    """The token, which is sent as it is."""
    if token and not (token.isascii() and token.isprintable()):
        raise UsageError("the token is not one line of ASCII", hint="copy it again")
    return token
