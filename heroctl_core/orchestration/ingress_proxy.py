"""Load a file into nginx or Caddy, and find out whether the proxy really serves it.

Exit codes are not evidence: `nginx -s reload` succeeds before nginx has tried the file. The file
therefore has a marker, which is a host that answers with the file's digest.
"""

from __future__ import annotations

import hashlib
import http.client
import logging
import re
import socket
import ssl
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from ..errors import HeroctlError
from ..toolkit.config_files import ConfigFile, run_command
from .ingress_formats import FORMATS, MARKER_HOST, Listeners, Marker, Site
from .ingress_loader import MixedAnswers

_RELOAD_TIMEOUT_S: Final = 30.0
# After a failed bind, Caddy 2.6 serves half of its connections from the rejected file.
_CONFIRMATIONS: Final = 20
_CONFIRM_TIMEOUT_S: Final = 5.0
_CONNECT_TIMEOUT_S: Final = 1.5
_POLL_S: Final = 0.05
_DIGEST: Final = re.compile(r"[0-9a-f]{16}")

log = logging.getLogger("heroctl.ingress")


class LocalProxy:
    """The nginx or Caddy that includes the file `path`.

    Without `is_registered`, the proxy may be out of the writer's reach. Upstreams are then not
    probed, the marker opens no additional port, and a marker that never answers is only a warning.
    """

    def __init__(
        self,
        kind: str,
        path: Path,
        listeners: Listeners,
        reload: Sequence[str],
        *,
        is_registered: bool,
    ) -> None:
        self._render, self._listeners, self._command = FORMATS[kind], listeners, reload
        self._file = ConfigFile(path, default_mode=0o644, reload=self._reload if reload else None)
        self._is_registered = is_registered
        self._has_shared_certificate = kind == "nginx"  # Caddy would need one for the marker.
        self._tls_modes = [False]  # of the marker
        # Several unregistered writers may share a proxy, which rejects a host that appears twice.
        self._host = MARKER_HOST if is_registered else f"{_hash(path.absolute())}.{MARKER_HOST}"
        self._failures = 0
        self._timeout_s = _CONFIRM_TIMEOUT_S  # It grows for a proxy that loads slowly.
        self._is_current = False  # whether the last load succeeded
        self._is_unobservable = False

    def accepts(self, address: str, port: int) -> bool:
        """Return whether an upstream accepts a connection."""
        try:
            if self._is_registered:
                socket.create_connection((address, port), _CONNECT_TIMEOUT_S).close()
        except OSError:
            return False
        return True

    def load(self, sites: Sequence[Site]) -> None:
        """Return once the proxy serves exactly `sites`, or raise HeroctlError."""
        marker = None
        if not self._is_registered:
            modes = {site.tls for site in sites if self._has_shared_certificate or not site.tls}
            self._tls_modes = sorted(modes) if self._command else []
        if self._tls_modes:
            # After a failure, an answer from the previous file must not pass for a new load.
            digest = _hash((sites, self._listeners, self._failures))
            marker = Marker(self._host, digest, self._tls_modes)
        was_current, self._is_current = self._is_current, False
        is_written = self._file.write(self._render(sites, self._listeners, marker).encode())
        answer = self._probe() if marker else None
        is_observed = marker is not None and (self._is_registered or answer is not None)
        if is_written or not was_current or (marker and is_observed and answer != marker.digest):
            try:
                self._file.reload_if_due(force=True)
                if marker and (is_observed or not self._is_unobservable):
                    self._confirm(marker.digest, is_required=is_observed)
            except HeroctlError:
                self._failures += 1
                raise
            log.info("wrote %s", self._file.path)
        self._is_current = True

    def _reload(self) -> None:
        try:
            run_command(self._command, timeout_s=_RELOAD_TIMEOUT_S)
        except HeroctlError as error:
            raise HeroctlError(f"cannot reload the proxy: {error.message}") from error

    def _confirm(self, digest: str, *, is_required: bool) -> None:
        """Wait until enough consecutive new connections return `digest`."""
        started_s, answers = time.monotonic(), list[str | None]()
        while answers[-_CONFIRMATIONS:] != [digest] * _CONFIRMATIONS:
            answers.append(self._probe())
            if answers[-1] != digest:
                if time.monotonic() > started_s + self._timeout_s:
                    break
                time.sleep(_POLL_S)
        else:
            self._timeout_s = max(_CONFIRM_TIMEOUT_S, 2 * (time.monotonic() - started_s))
            return
        self._timeout_s = min(2 * self._timeout_s, _RELOAD_TIMEOUT_S)
        if digest in answers and set(answers[answers.index(digest) :]) - {digest, None}:
            raise MixedAnswers("the proxy answers from several files at once: restart the proxy")
        port = self._listeners._get_port(tls=self._tls_modes[0])
        if any(answers):
            raise HeroctlError("the proxy did not load the new file: see its error log")
        if is_required:
            raise HeroctlError(f"the proxy does not serve the file on port {port}: see its log")
        self._is_unobservable = True
        log.warning("cannot confirm that the proxy loads the file: no answer on port %d", port)

    def _probe(self) -> str | None:
        """Return the digest that the marker gives a new connection, or None."""
        return next(filter(None, (self._request_digest(tls=tls) for tls in self._tls_modes)), None)

    def _request_digest(self, *, tls: bool) -> str | None:
        address, port = self._listeners.address or "127.0.0.1", self._listeners._get_port(tls=tls)
        try:
            with closing(http.client.HTTPConnection(address, port, _CONNECT_TIMEOUT_S)) as link:
                if tls:  # No certificate names the marker, and the request has no secret.
                    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                    link.connect()
                    link.sock = context.wrap_socket(link.sock, server_hostname=self._host)
                link.request("GET", "/", headers={"Host": self._host, "Connection": "close"})
                text = link.getresponse().read(64).decode(errors="replace")
        except (OSError, http.client.HTTPException):
            return None
        return text if _DIGEST.fullmatch(text) else None


def _hash(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]
