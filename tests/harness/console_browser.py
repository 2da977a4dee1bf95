"""A minimal HTTP client for the console that handles cookies, headers and forms manually."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from html import unescape
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit

_TOKEN = re.compile(r'name="token" value="([0-9a-f]+)"')


@dataclass(frozen=True, slots=True)
class ConsoleResponse:
    """A response from the console."""

    status: int
    headers: dict[str, str]
    html: str

    @property
    def text(self) -> str:
        """The text of the page, without markup."""
        return " ".join(unescape(re.sub(r"<[^>]*>", " ", self.html)).split())

    @property
    def token(self) -> str:
        """The CSRF token of the page's first form."""
        match = _TOKEN.search(self.html)
        assert match, self.html
        return match[1]


@dataclass(slots=True)
class ConsoleBrowser:
    """A client for the console at `link`. `headers` are sent with every request."""

    link: str
    headers: dict[str, str] = field(default_factory=dict)
    timeout_s: float = 30

    def log_in(self) -> ConsoleResponse:
        """Open the login link and keep the session cookie."""
        response = self.get(self.link.partition(urlsplit(self.link).netloc)[2])
        self.headers["Cookie"] = response.headers["Set-Cookie"].partition(";")[0]
        return response

    def get(self, path: str, **headers: str) -> ConsoleResponse:
        """Fetch a page."""
        return self._send_request("GET", path, None, headers)

    def post(self, path: str, form: dict[str, str], **headers: str) -> ConsoleResponse:
        """Submit a form and return the response."""
        content_type = {"Content-Type": "application/x-www-form-urlencoded"}
        return self._send_request("POST", path, urlencode(form), {**content_type, **headers})

    def _send_request(
        self, method: str, path: str, body: str | None, headers: dict[str, str]
    ) -> ConsoleResponse:
        connection = HTTPConnection(urlsplit(self.link).netloc, timeout=self.timeout_s)
        try:
            connection.request(method, path, body, {**self.headers, **headers})
            response = connection.getresponse()
            return ConsoleResponse(
                response.status, dict(response.headers), response.read().decode()
            )
        finally:
            connection.close()
