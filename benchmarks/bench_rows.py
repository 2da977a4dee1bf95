"""How much time and memory the command line needs to list and restore 100,000 rows of an extension.

One embedded node runs in this process, and each command in a process of its own. Before
`restore-object`, all rows are deleted, or all their bytes replaced, so it writes every one. The
memory is the sum of the peaks of the node and the command. Its goal is the manual's rule for the
machine: twice the state plus 400 MB.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.cluster import run_in_new_process
from benchmarks.helpers.process_memory import measure_peak_mb, peak_mb, reset_peak
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import CallStamp, ControlPlane, TypedExtension, generate_key_file
from heroctl_core.state.sizing import estimate_needed_bytes

ROWS: Final = scale(100_000, small=1000)
ROW_BYTES: Final = 1000
ROWS_PER_CALL: Final = 200
RULE_MB: Final = estimate_needed_bytes(ROWS * ROW_BYTES, ROWS) / 1e6
COMMANDS: Final = {
    "list": "extension list",
    "deleted": "restore-object --deleted",
    "changed": "restore-object PATTERN",
}
LINES: Final = tuple(
    line
    for key, name in COMMANDS.items()
    for line in (
        Line(f"{key}_s", name, "s"),
        Line(f"{key}_command_mb", f"{name}, peak of the command", "MB"),
        Line(f"{key}_total_mb", f"{name}, with the node's peak", "MB", at_most=RULE_MB),
    )
)


def _apply(_rows: Mapping[str, Any], changes: dict[str, Any], _stamp: CallStamp) -> dict[str, Any]:
    return changes


TENANTS: Final[TypedExtension[Any, Any, Any]] = TypedExtension("tenants", _apply)


def main(as_json: bool) -> int:
    """Print the figures of one run of each command."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        folder = Path(name)
        generate_key_file(folder / "key")
        os.environ["HEROCTL_DATA_DIR"] = str(folder / "state")
        with ControlPlane.open(
            data_dir=folder / "state", key_file=folder / "key", socket=True, extensions=[TENANTS]
        ) as node:
            _write_all_rows(node, is_deletion=False)
            figures = _measure_command("list", "extension", "list", "ext-tenants")
            archive = folder / "before.tar.gz"
            node.snapshot.save(archive)
            _write_all_rows(node, is_deletion=True)
            words = ("snapshot", "restore-object", archive, "--yes")
            figures |= _measure_command("deleted", *words, "--deleted")
            assert len(node.extensions["tenants"].list()) == ROWS
            _write_all_rows(node, is_deletion=False)
            figures |= _measure_command("changed", *words, "ext-tenants/*")
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _write_all_rows(node: ControlPlane, *, is_deletion: bool) -> None:
    for first in range(0, ROWS, ROWS_PER_CALL):
        keys = (f"tenant-{number:06}" for number in range(first, first + ROWS_PER_CALL))
        TENANTS.bind(node).call({key: None if is_deletion else _build_row() for key in keys})


def _build_row() -> dict[str, str]:
    return {"plan": "pro", "notes": os.urandom(ROW_BYTES // 2 - 10).hex()}


def _measure_command(key: str, *words: str | Path) -> dict[str, float]:
    reset_peak()
    # The kernel counts a parent's memory in its child's peak, so a small process is the parent.
    duration_s, command_mb = run_in_new_process(_run_command, words)
    return {
        f"{key}_s": duration_s,
        f"{key}_command_mb": command_mb,
        f"{key}_total_mb": command_mb + peak_mb(),
    }


def _run_command(words: Sequence[str | Path]) -> tuple[float, float]:
    """Return the seconds and the peak megabytes of one command."""
    started_s = time.monotonic()
    command_mb = measure_peak_mb([sys.executable, "-m", "heroctl_cli", *words])
    return time.monotonic() - started_s, command_mb
