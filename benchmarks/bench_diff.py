"""How long `heroctl snapshot diff` takes for two archives of 100,000 rows.

The command runs in its own process, and decrypts and verifies both archives before comparing them.
They differ in a thousand jobs. In the second case, every secret is also re-encrypted, as after a
key rotation, so each must be decrypted on both sides.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.helpers.preloaded_state import CLUSTER, build_filled_machine, job_name, secret_name
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core.backup.runs.save import unwrap_keyring, write_view
from heroctl_core.base.codec import pack, pack_canonical, unpack
from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.command_kinds import Command
from heroctl_core.state.commands import PutJob, PutSecret
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp

JOBS: Final = scale(80_000, small=800)
SECRETS: Final = scale(20_000, small=200)
CHANGED: Final = scale(1000, small=10)
ROUNDS: Final = scale(3, small=1)
LINES: Final = (
    Line("diff_s", "a thousand jobs changed, median", "s", at_most=2),
    Line("resealed_s", "every secret also re-encrypted, median", "s", at_most=2),
)


def main(as_json: bool) -> int:
    """Print the medians of ROUNDS commands each."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        folder = Path(name)
        _make_archives(folder, generate_key_file(folder / "key"))
        figures = {
            "diff_s": _measure_median(lambda: _time_diff(folder, "changed")),
            "resealed_s": _measure_median(lambda: _time_diff(folder, "resealed")),
        }
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure_median(measure: Callable[[], float]) -> float:
    return statistics.median(measure() for _ in range(ROUNDS))


def _make_archives(folder: Path, key: BackupKey) -> None:
    machine = build_filled_machine(folder / "key", JOBS, SECRETS)
    _save(machine, folder / "before", key)
    for number in range(CHANGED):
        _apply(machine, PutJob(job_name(number), pack_canonical({"image": "another"}), {}))
    _save(machine, folder / "changed", key)
    keyring = unwrap_keyring(machine.view(), [key])
    assert keyring is not None
    for number in range(SECRETS):
        name = secret_name(number)
        row = machine.get("secrets", name)
        assert row is not None
        value = keyring.open(name, unpack(row)["sealed"])
        _apply(machine, PutSecret(name, keyring.seal(name, value), {"owner": "bench"}))
    _save(machine, folder / "resealed", key)


def _apply(machine: StateMachine, command: Command) -> None:
    request_id = pack(machine.revision).rjust(16, b"\0")
    now_ms = machine.time_ms + 1
    envelope = encode(Envelope(request_id, now_ms, "bench", "local", command))
    assert isinstance(machine.apply(envelope, Stamp(1, now_ms)), Applied)


def _save(machine: StateMachine, target: Path, key: BackupKey) -> None:
    view = machine.view()
    now_ms = time.time_ns() // 1_000_000
    head = ManifestHeader(
        *(CLUSTER, "0" * 32, ((1, "0" * 16),), view.epoch, view.revision),
        *(1, 1, now_ms, view.time_ms, "node"),
    )
    write_view(target, view, head, [key], unwrap_keyring(view, [key]), target.parent, b"")


def _time_diff(folder: Path, after: str) -> float:
    command = (sys.executable, "-m", "heroctl_cli", "snapshot", "diff", "-o", "json")
    files = ("--key-file", folder / "key", folder / "before", folder / after)
    started = time.monotonic()
    done = subprocess.run([*command, *files], check=True, capture_output=True)
    duration_s = time.monotonic() - started
    changes = json.loads(done.stdout)["changes"]
    assert len(changes) == CHANGED, len(changes)
    return duration_s
