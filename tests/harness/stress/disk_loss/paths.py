"""The paths through which a write reaches the node. Each function makes one attempt."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
import threading
from contextlib import closing, suppress
from dataclasses import asdict
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final

from heroctl_core.errors import Conflict
from tests.harness.cli.subprocesses import make_environment

from .operations import UNANSWERED, Operation, Outcome

_POLL_S: Final = 0.02
_EXIT_S: Final = 0.3
_OUTCOME_BY_STATUS: Final[dict[int, Outcome]] = {
    HTTPStatus.OK: Outcome.APPLIED,
    HTTPStatus.CONFLICT: Outcome.EXISTS,
    **{error.http_status: Outcome.UNKNOWN for error in UNANSWERED},
}
_OUTCOME_BY_EXIT_CODE: Final = {
    0: Outcome.APPLIED,
    Conflict.exit_code: Outcome.EXISTS,
    -signal.SIGKILL: Outcome.UNKNOWN,
    **{error.exit_code: Outcome.UNKNOWN for error in UNANSWERED},
}


def send_to_service(channel: socket.socket, operation: Operation) -> Outcome:
    """Let a thread of the service make the write."""
    try:
        channel.sendall(json.dumps(asdict(operation)).encode() + b"\n")
        with channel.makefile() as answers:
            return Outcome(answers.readline().strip() or Outcome.UNKNOWN)
    except ConnectionError:
        return Outcome.UNKNOWN


def send_http_request(socket_path: Path, operation: Operation) -> Outcome:
    """Make the write without HeroCtl's client."""
    headers = {"Idempotency-Key": operation.request_id, "Content-Type": "application/json"}
    if operation.is_creation:
        headers["If-None-Match"] = "*"
    method = "DELETE" if operation.value is None else "PUT"
    body = None if operation.value is None else json.dumps({"value": operation.value})
    with closing(HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.connect(str(socket_path))
            connection.request(method, f"/v1/settings/{operation.key}", body, headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, HTTPException):
            return Outcome.UNKNOWN
    assert response.status in _OUTCOME_BY_STATUS, content
    return _OUTCOME_BY_STATUS[response.status]


def run_command_line(
    socket_path: Path, node_killed: threading.Event, operation: Operation
) -> Outcome:
    """Make the write with `heroctl setting`, which chooses its own request id.

    A command would retry for seconds after the node's kill, so it is killed too.
    """
    if operation.value is None:
        words = ["delete", operation.key, "--yes"]
    else:
        words = ["put", operation.key, str(operation.value)]
    if operation.is_creation:
        words.append("--expect=0")
    with subprocess.Popen(
        [sys.executable, "-P", "-m", "heroctl_cli", "setting", *words],
        env=make_environment(HEROCTL_ADDR=f"unix:{socket_path}"),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as command:
        while command.poll() is None and not node_killed.is_set():
            node_killed.wait(_POLL_S)
        with suppress(subprocess.TimeoutExpired):  # It may have its answer, and be about to exit.
            command.wait(_EXIT_S)
        command.kill()
        _, errors = command.communicate()
    assert command.returncode in _OUTCOME_BY_EXIT_CODE, f"{command.returncode}: {errors}"
    return _OUTCOME_BY_EXIT_CODE[command.returncode]
