"""Send a POST request with urllib without showing it the path and query of the URL.

They are the secret of a chat service's webhook. Sentry records the URL that `http.client` is given,
and OpenTelemetry the one that `urllib` is given. Both get a placeholder, which is replaced in the
bytes that are sent.
"""

from __future__ import annotations

import http.client
import re
import urllib.request
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from ..base.hidden_values import HiddenBytes
from ..base.redaction import HIDDEN

_PLACEHOLDER: Final = f"/{HIDDEN}"
# The origin, and the target without its first slash. As in `http.client`, it is printable ASCII.
_URL: Final = re.compile(r'(https?://[^/?#]*+)/?([!"$-~]*+)(?:#.*)?')


class _TargetConnection(http.client.HTTPConnection):
    def __init__(self, host: str, *, target: bytes, **options: Any) -> None:
        super().__init__(host, **options)
        self._hidden_target = target

    def send(self, data: Any) -> None:
        """Put the target into the request line. A proxy's CONNECT and the JSON body have none."""
        if isinstance(data, bytes) and data.startswith(b"POST "):
            data = HiddenBytes(data.replace(_PLACEHOLDER.encode(), self._hidden_target, 1))
        super().send(data)


class _TlsTargetConnection(_TargetConnection, http.client.HTTPSConnection):
    pass


class _TargetHandler(urllib.request.HTTPHandler, urllib.request.HTTPSHandler):
    def __init__(self, target: bytes) -> None:
        urllib.request.AbstractHTTPHandler.__init__(self)  # A connection makes its own TLS context.
        self._target = target

    def http_open(self, req: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(partial(_TargetConnection, target=self._target), req)

    def https_open(self, req: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(partial(_TlsTargetConnection, target=self._target), req)


def post_json(
    url: str, content: bytes, headers: Mapping[str, str], timeout_s: float
) -> http.client.HTTPResponse:
    """Send the request, through the environment's proxy, and return a response of any status.

    Raises:
        ValueError: The URL is invalid.
        OSError, http.client.HTTPException: There is no valid response.
    """
    origin, target = _split_url(url)
    opener = urllib.request.OpenerDirector()  # This has no file, redirect or auth handlers.
    opener.add_handler(urllib.request.ProxyHandler())
    opener.add_handler(_TargetHandler(target))
    request = urllib.request.Request(origin + _PLACEHOLDER, content, dict(headers))  # noqa: S310
    response: http.client.HTTPResponse = opener.open(request, timeout=timeout_s)
    return response


def _split_url(url: str) -> tuple[str, bytes]:
    match = _URL.fullmatch(url.strip())
    if match is None:
        raise ValueError("the URL has a character that must be percent-encoded")
    return match[1], HiddenBytes(f"/{match[2]}".encode())
