"""Observe and stop the node processes that `heroctl_core.connect` starts."""

from __future__ import annotations

import os
import re
import signal
from contextlib import suppress
from pathlib import Path

from .polling import wait


def list_started_nodes(data_dir: Path) -> list[int]:
    """Return the process id of every node that has started in `data_dir`, oldest first."""
    log = data_dir / "workers/node.log"
    text = log.read_text() if log.exists() else ""
    return [int(pid) for pid in re.findall(r"the node has started, pid (\d+)", text)]


def find_node_processes(data_dir: Path) -> list[int]:
    """Return the ids of all live processes that run a node for `data_dir`, or are about to."""
    pids = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if file.read_bytes().endswith(f"node_process\0{data_dir}/workers\0".encode()):
                pids.append(int(file.parent.name))
    return pids


def stop_node(data_dir: Path) -> None:
    """Send SIGTERM to the node of `data_dir`, which has no users, and wait until it has exited."""
    for pid in find_node_processes(data_dir):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    wait(lambda: not find_node_processes(data_dir))
