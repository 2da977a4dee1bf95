"""The web service that the demo deploys. It responds to every request with its process id."""

from __future__ import annotations

import os
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer


class ProcessIdHandler(BaseHTTPRequestHandler):
    """A handler whose response is this process's id."""

    def do_GET(self) -> None:
        """Respond without logging the request."""
        self.send_response_only(HTTPStatus.OK)
        self.end_headers()
        self.wfile.write(f"{os.getpid()}\n".encode())


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)  # Signal 0 only checks that the process exists.
    except ProcessLookupError:
        return False
    return True


def main() -> None:
    """Serve while the demo runs. Jobs outlive their agents, and a killed demo cannot stop them."""
    demo_pid = int(os.environ["DEMO_PID"])
    address = os.environ["BIND_ADDRESS"], int(os.environ["PORT_HTTP"])
    with HTTPServer(address, ProcessIdHandler) as server:
        server.timeout = 1
        while _is_running(demo_pid):
            server.handle_request()


if __name__ == "__main__":
    main()
