"""A web service for agents to run. It records its own starts and stops, so no report is trusted."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

# A version called `crash` exits at once. Checks fail while the file `sick-VERSION` exists.
_PROGRAM = """
import os, signal, socket
env = os.environ
def record(event):
    with open(env["JOURNAL"], "a") as file:
        print(event, env["HEROCTL_JOB"], env["HEROCTL_MACHINE"], env["VERSION"], os.getpid(),
              file=file, flush=True)
signal.signal(signal.SIGTERM, lambda *_: (record("stop"), os._exit(0)))
record("start")
if env["VERSION"] == "crash":
    raise SystemExit("confidential output")
server = socket.create_server((env["BIND_ADDRESS"], int(env["PORT_HTTP"])))
while True:
    try:
        with server.accept()[0] as connection:
            connection.recv(4096)
            is_sick = os.path.exists(os.path.dirname(env["JOURNAL"]) + "/sick-" + env["VERSION"])
            body = env["VERSION"] + env.get("PASSWORD", "")
            connection.sendall(f"HTTP/1.0 {500 if is_sick else 200} -\\r\\n\\r\\n{body}".encode())
    except OSError:
        pass
"""


class Journal:
    """The file to which workloads append lines such as `start JOB MACHINE VERSION PID`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self.path = directory / "journal"
        self.path.touch()

    def read(self, job: str | None = None) -> list[str]:
        """Return the events of one job or of all, without the process ids."""
        return [" ".join(words[:4]) for words in self._split() if job in (None, words[1])]

    def find_pid(self, job: str) -> int:
        """Return the id of the job's process that started last."""
        return [int(words[4]) for words in self._split() if words[:2] == ["start", job]][-1]

    def list_running(self, job: str) -> list[str]:
        """Return `MACHINE VERSION` for each instance of the job whose last event is a start."""
        last = {" ".join(words[2:4]): words[0] for words in self._split() if words[1] == job}
        return sorted(instance for instance, event in last.items() if event == "start")

    def build_process_spec(self, version: str, **keys: Any) -> dict[str, Any]:
        """Return the spec of a job that runs the web service as a process."""
        return {
            "run_by": "heroctl",
            "command": [sys.executable, "-ISc", _PROGRAM],
            "env": {"VERSION": version, "JOURNAL": str(self.path)},
            "ports": {"http": 8080},
            "health": {"port": "http", "path": "/healthz"},
            "update": {"min_healthy_s": 0, "drain_s": 0},
            **keys,
        }

    def _split(self) -> list[list[str]]:
        return [line.split() for line in self.path.read_text().split("\n")[:-1]]
