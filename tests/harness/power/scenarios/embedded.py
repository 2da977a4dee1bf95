"""Scenarios of a program that embeds its node."""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Final

from tests.harness.polling import DEADLINE_S

from ..machine import Machine
from ..recorder import record
from ..states import State
from .recording import Recording

_PROGRAM: Final = (sys.executable, "-m", "tests.harness.programs.power_program")


def record_first_open(machine: Machine) -> Recording:
    """Open a new data directory, and write a secret and settings. One has several sectors."""
    values = {"secret": "s3cret", "large": "H" * 4000, "small": "h"}
    return replace(_record_writes(machine, "write", values), is_essential=lambda s: s.is_torn)


def record_compaction(machine: Machine) -> Recording:
    """Write until Raft snapshots have replaced each other, and the first log segment."""
    values = {f"setting-{number}": f"{number:02d}" * 480 for number in range(12)}
    recording = _record_writes(machine, "compact", values)
    changes = [change.description for change in recording.model.changes]
    for kind in ("/dumps/", "/log/"):
        assert any(text.startswith("deletion") and kind in text for text in changes), kind
    return recording


def _record_writes(machine: Machine, action: str, values: dict[str, str]) -> Recording:
    data_dir = machine.home / "service" / "state"
    with record(machine.disk, machine.env) as recorder:
        recorder.run([*_PROGRAM, action, data_dir, json.dumps(values)])

    def check(state: State) -> None:
        stored = _read_values(machine, data_dir)
        acknowledged = len(state.output.split())
        allowed = [dict(list(values.items())[:count]) for count in (acknowledged, acknowledged + 1)]
        assert stored in allowed, f"the node has {list(stored)}"

    return Recording(recorder.model, check)


def _read_values(machine: Machine, data_dir: Path) -> dict[str, str]:
    # A read past the end of a mapping may go unnoticed in a process that has run other code.
    done = subprocess.run(
        [*_PROGRAM, "read", data_dir],
        env=machine.env,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, f"the start ended with {done.returncode}: {done.stderr}"
    return dict(json.loads(done.stdout))
