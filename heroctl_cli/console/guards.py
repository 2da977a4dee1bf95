"""Access control for the console: the login link, session cookie and security headers.

Other web pages in the same browser, other users of the machine and the contents of the catalogue
are all untrusted. A browser sends a cookie to every port of a host, so anyone who listens on
another port can read it. The cookie is therefore accepted only from the local user whose browser
received it, and changes require a CSRF token from a form that the console rendered.
"""

from __future__ import annotations

import hmac
import re
import secrets
from collections.abc import Mapping
from typing import Final

# Any port is allowed, because `ssh -L` changes it. Other host names are refused, to prevent DNS
# rebinding.
_LOOPBACK_HOST: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?")

HEADERS: Final[Mapping[str, str]] = {
    "Content-Security-Policy": "; ".join(
        [
            "default-src 'none'",
            *(f"{kind}-src 'self'" for kind in ("style", "script", "img", "connect")),
            "form-action 'self'",
            "base-uri 'none'",
            "frame-ancestors 'none'",
        ]
    ),
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}


def is_loopback_host(host: str | None) -> bool:
    """Check whether a Host header is a loopback name or address."""
    return host is not None and _LOOPBACK_HOST.fullmatch(host.lower()) is not None


class ConsoleSession:
    """The secrets of one run of the console.

    The login link works only once. The first visitor receives the cookie and later visitors are
    notified that the link has been used, so an intruder cannot go unnoticed.
    """

    def __init__(self, port: int) -> None:
        self.link_key = secrets.token_urlsafe(32)
        self._unused_keys = {self.link_key}
        self._cookie = secrets.token_urlsafe(32)
        self._csrf_key = secrets.token_bytes(32)
        self._cookie_name = f"heroctl-{port}"  # Consoles on the same machine share a cookie jar.
        self._user: int | None = None

    def redeem_link_key(self, key: str, user: int | None) -> str | None:
        """Redeem the link's key and return a Set-Cookie value, or None if it is wrong or used.

        `user` is the id of the local user that runs the browser (see peer.py).
        """
        try:
            self._unused_keys.remove(key)
        except KeyError:
            return None
        self._user = user
        return f"{self._cookie_name}={self._cookie}; Path=/; HttpOnly; SameSite=Strict"

    def is_authenticated(self, cookies: str | None, user: int | None) -> bool:
        """Check whether the session cookie is present and comes from the user who received it."""
        if user != self._user:
            return False
        pairs = (part.strip().partition("=") for part in (cookies or "").split(";"))
        return any(
            name == self._cookie_name and _equals_in_constant_time(value, self._cookie)
            for name, _, value in pairs
        )

    def compute_csrf_token(self, path: str) -> str:
        """Return the CSRF token that forms on the page at `path` must submit."""
        return hmac.digest(self._csrf_key, path.encode(), "sha256").hex()

    def is_valid_csrf_token(self, path: str, token: str) -> bool:
        return _equals_in_constant_time(token, self.compute_csrf_token(path))


def _equals_in_constant_time(given: str, expected: str) -> bool:
    return hmac.compare_digest(given.encode(errors="replace"), expected.encode())
