"""Write to an embedded node and print each acknowledged name, or print what the node holds."""

from __future__ import annotations

import json
import sys
from functools import partial
from pathlib import Path

from heroctl_core import ControlPlane
from heroctl_core.raft.consensus import compaction
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.log.entry_log import RaftLog
from tests.harness.polling import wait

DUMP_AFTER_ENTRIES = 4


def write(data_dir: Path, values: dict[str, str], *, compacts: bool) -> None:
    data_dir.mkdir(parents=True)  # Programs often do this themselves, and never sync it.
    with ControlPlane.open(data_dir=data_dir) as plane:
        for writes, (name, value) in enumerate(values.items(), 1):
            if name == "secret":
                plane.secrets.put(name, value)
            else:
                plane.settings.put(name, value)
            print(name, flush=True)
            if compacts:
                wait(partial(is_compacted, plane, writes))
        if compacts:  # Closing would cancel the deletion of the replaced Raft snapshot.
            wait(lambda: len([*data_dir.rglob("dumps/*")]) == 1)


def is_compacted(plane: ControlPlane, writes: int) -> bool:
    raft = plane.status().raft
    is_current = raft.last_index > writes  # The status is a sample, which may precede the write.
    return is_current and raft.last_index - raft.first_index <= DUMP_AFTER_ENTRIES + 1


def lower_compaction_thresholds() -> None:
    """Make a few writes cause what takes 64 MiB otherwise."""
    compaction.DUMP_AFTER_ENTRIES = DUMP_AFTER_ENTRIES
    RaftNode.__init__.__kwdefaults__["kept_entries"] = 1
    for method in (RaftLog.create, RaftLog.open):
        method.__kwdefaults__["segment_bytes"] = 6 * 1024


def read(data_dir: Path) -> None:
    with ControlPlane.open(data_dir=data_dir) as plane:
        values = {setting.name: setting.value for setting in plane.settings.list()}
        for secret in plane.secrets.list():
            values[secret.name] = plane.secrets.get(secret.name).value.decode()
        plane.secrets.put("after-the-start", "works")
    print(json.dumps(values))


if __name__ == "__main__":
    action, directory, *rest = sys.argv[1:]
    if action == "compact":
        lower_compaction_thresholds()
    if action == "read":
        read(Path(directory))
    else:
        write(Path(directory), json.loads(rest[0]), compacts=action == "compact")
