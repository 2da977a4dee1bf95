"""A service that opens or connects to its node, and makes the writes that it is sent.

Usage: python -m tests.harness.stress.disk_loss.service embedded|connect ARGUMENTS DESCRIPTOR...

ARGUMENTS are those of `open`, as JSON. Each descriptor is a socket with its own thread, which
reads one operation from each line, and answers with the outcome once the call has returned.
"""

from __future__ import annotations

import ctypes
import json
import logging
import os
import socket
import sys
import threading
import traceback
from typing import Final

from heroctl_core import Client, ControlPlane, connect

from . import operations
from .operations import ROWS, Operation, call_api

_PR_SET_CHILD_SUBREAPER: Final = 36


def _serve_operations(cp: ControlPlane | Client, descriptor: int) -> None:
    with socket.socket(fileno=descriptor) as channel:
        for line in channel.makefile():
            outcome = call_api(cp, Operation(**json.loads(line)))
            channel.sendall(f"{outcome}\n".encode())


def _exit_after_error(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def _open_node(host: str, arguments: str) -> ControlPlane | Client:
    if host == "connect":
        return connect(**json.loads(arguments), extensions=[f"{operations.__name__}:ROWS"])
    return ControlPlane.open(**json.loads(arguments), extensions=[ROWS])


def main(host: str, arguments: str, *descriptors: str) -> None:
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    threading.excepthook = _exit_after_error
    # The node of `connect` detaches itself. It must remain a descendant, so that a kill finds it.
    assert ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1) == 0
    with _open_node(host, arguments) as cp:
        threads = [
            threading.Thread(target=_serve_operations, args=(cp, int(descriptor)))
            for descriptor in descriptors
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
