"""The program of a scratch node: see node/scratch_node.py, which starts it."""

from __future__ import annotations

import json
import os
import secrets
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from .backup.save import keyring_of
from .backup.segments import SegmentStore
from .backup.storage.directory import DirectoryStorage
from .catalogue.backup_records import Check
from .config.model import Cluster
from .control_plane import ControlPlane
from .crypto.keys import BackupKey, generate_key_file, load_key_file
from .errors import FileFault, HeroctlError, LogFault, LogFull, NotApplied
from .node import offline
from .node.restore_test_host import TEST_JOB
from .recovery.chain import Target
from .recovery.checks import check_state, examine
from .recovery.facts import RestoreOptions
from .recovery.replay import rebuild
from .recovery.target import DrillResult
from .server.wire import problem

_NICE: Final = 10  # the live node comes first


def restore_and_ask(path: Path, keys: Sequence[BackupKey], folder: Path) -> DrillResult:
    """What the archive is worth: restored into `folder`, started, written to once and checked.
    Raises what says nothing about it, as WrongKey."""
    examined = examine(path, keys)
    if isinstance(examined, Check):
        return DrillResult((examined,), {})
    wrapping = generate_key_file(folder / "key")
    times = [time.monotonic()]
    try:
        _restore(
            path,
            offline.Local(folder / "node", keys, wrapping=wrapping, cluster_name=Cluster().name),
        )
        times.append(time.monotonic())
        with ControlPlane.open(data_dir=folder / "node", key_file=folder / "key") as plane:
            times.append(time.monotonic())
            view = plane.view()
            plane.jobs.put(TEST_JOB, {"written": "by the restore test"})
            times.append(time.monotonic())
    except (FileFault, LogFault, LogFull, NotApplied):
        raise  # a full disk here says nothing about the backup
    except HeroctlError as error:
        return DrillResult((Check("restore", False, str(error)),), {})
    restored_s, started_s, written_s = (b - a for a, b in pairwise(times))
    return DrillResult(
        check_state(view, examined.rows, keyring_of(view, [wrapping]), examined.metrics_ms),
        {"restore": restored_s, "start": started_s, "write": written_s},
    )


def _restore(path: Path, local: offline.Local) -> None:
    options = RestoreOptions(paused=True)
    with offline.open_restore(path, local, options, probe=lambda _: ()) as restore:
        plan = restore.plan
        # The rows are compared with the archive's, so none gets another date.
        time_ms = max(plan.time_ms, plan.archive.header.time_ms)
        plan = replace(plan, cluster_id=secrets.token_hex(16), time_ms=time_ms)
        replace(restore, plan=plan).execute()


def _test(work: dict[str, Any], keys: Sequence[BackupKey]) -> dict[str, Any]:
    return asdict(restore_and_ask(Path(work["archive"]), keys, Path(work["folder"])))


def _add_changes(work: dict[str, Any], keys: Sequence[BackupKey]) -> dict[str, Any]:
    """What the new archive is made of, nothing when there is none."""
    pieces = SegmentStore([DirectoryStorage("copies", Path(work["pieces"]))])
    made = rebuild(Path(work["archive"]), pieces, keys, Target(), Path(work["file"]))
    return asdict(made.made_of) if made and made.made_of else {}


def _main() -> None:
    with suppress(OSError):  # a filter of system calls forbids it: slower is better than no verdict
        os.nice(_NICE)
    work: dict[str, Any] = json.load(sys.stdin)
    try:
        keys = [load_key_file(path) for path in work["key_files"]]
        found = _add_changes(work, keys) if "pieces" in work else _test(work, keys)
    except HeroctlError as error:
        found = problem(error)
    json.dump(found, sys.stdout)


if __name__ == "__main__":
    _main()
