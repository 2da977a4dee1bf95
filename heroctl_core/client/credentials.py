"""A client's credentials: its token, its login name and its TLS certificates."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Final

from ..base.hidden_values import HiddenText, hide
from ..base.token_text import extract_token, find_tokens
from ..crypto.pem import TRUSTED_KEYS_HEADER, list_derived_cas
from ..errors import ConfigError, HeroctlError, UsageError
from .dialing import NodeAddress, convert_connect_error
from .discovery import ConnectionSettings, read_token_file
from .local_socket import LOGIN_HEADER, get_login_name

if TYPE_CHECKING:
    from ssl import SSLContext

_CA_CHECK_INTERVAL_S: Final = 1.0


class ClientCredentials:
    """The credentials of one client.

    The token is sent only over the network. On a unix socket, the kernel identifies the caller.
    """

    def __init__(self, settings: ConnectionSettings) -> None:
        self._token_file = None if settings.token else settings.token_file
        self._tls = settings.tls
        self.token = _parse_token(settings.token)
        self._header_cache: dict[NodeAddress, str] = {}
        if self._token_file is not None:
            self._reload_token()
        self._context: SSLContext | None = None
        self._trust_header = ""
        self._ca_version: tuple[int, ...] = ()
        self._next_ca_check_s = 0.0

    def build_headers(self, node: NodeAddress) -> str:
        """Return the header lines that every request to `node` carries."""
        if self._tls.ca_file is not None and monotonic() >= self._next_ca_check_s:
            self._follow_ca_file(self._tls.ca_file)
        cache = self._header_cache  # Read this first, because a new token replaces the dict.
        if (lines := cache.get(node)) is None:
            if node.is_local:
                lines = f"Host: localhost\r\n{LOGIN_HEADER}: {get_login_name()}\r\n"
            else:
                lines = f"Host: {node.url.authority}\r\n"
                lines += f"Authorization: Bearer {self.token}\r\n" if self.token else ""
                lines += self._trust_header
            cache[node] = lines = f"{lines}Accept: application/json\r\n"
        return lines

    def _follow_ca_file(self, path: Path) -> None:
        """Reload a changed CA file, and name its derived CAs so that a key change can finish."""
        self._next_ca_check_s = monotonic() + _CA_CHECK_INTERVAL_S
        with suppress(OSError, ConfigError):  # The next connection that needs the file reports it.
            status = path.stat()
            if (version := (status.st_ino, status.st_mtime_ns, status.st_size)) != self._ca_version:
                context = self._context = self._tls.build_context()
                names = filter(str.isascii, list_derived_cas(context))
                cas = ",".join(filter(str.isprintable, names))
                self._trust_header = f"{TRUSTED_KEYS_HEADER}: {cas}\r\n" if cas else ""
                self._ca_version = version
                self._header_cache = {}

    def refresh_token(self, token: str | None) -> bool:
        """Reload the token file after `token` was rejected, and return whether the token changed.

        Another thread may already have loaded the new token.
        """
        if self.token == token and self._token_file is not None:
            self._reload_token()
        return self.token != token

    def _reload_token(self) -> None:
        assert self._token_file is not None
        self.token = _parse_token(read_token_file(self._token_file, "token_file"))
        self._header_cache = {}

    def get_tls_context(self, node: NodeAddress) -> SSLContext | None:
        """Return the TLS context for `node`, or None without TLS. May raise ConfigError."""
        if not node.has_tls:
            return None
        # Read this only once: another thread may reset it, and returning None would disable TLS.
        context = self._context
        if context is None:
            context = self._context = self._tls.build_context()
        return context

    def handle_connect_error(self, error: OSError, node: NodeAddress) -> HeroctlError:
        """Convert a connection failure to a HeroctlError, and discard the TLS context.

        The next connection reads the certificate files again, since they may have been renewed.
        """
        self._context = None
        return convert_connect_error(error, node, self._tls)


def _parse_token(text: str | None) -> str | None:
    """Return the token in `text` in the form for a header, or raise UsageError."""
    if not text:
        return text
    text = hide(text)
    if (count := len(find_tokens(text))) > 1:
        raise UsageError(
            f"expected one token, but found {count}", hint="save each token in a file of its own"
        )
    token = HiddenText(extract_token(text))
    if not (token.isascii() and token.isprintable()):
        raise UsageError(
            "cannot send the token because it is not one line of ASCII", hint="copy it again"
        )
    return token
