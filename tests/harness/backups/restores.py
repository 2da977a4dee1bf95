"""Helpers that restore into a stopped node an hour after its snapshot, with no peer running."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.recovery.facts import ProbedPeer, RestoreOptions
from heroctl_core.recovery.planning.plan import RestorePlan
from heroctl_core.recovery.planning.plan_json import RestoreReport
from tests.harness.backups.stopped_nodes import T0
from tests.harness.clock import ManualClock

PLAIN = RestoreOptions()

LATER = ManualClock(T0 + 3_600_000)


def probe_no_peers(_addresses: Sequence[str]) -> list[ProbedPeer]:
    return []


def restore(
    archive: Path, local: LocalSettings, options: RestoreOptions = PLAIN, **more: object
) -> RestoreReport:
    more = {"probe": probe_no_peers, "clock": LATER, **more}
    with open_restore(archive, local, options, **more) as opened:  # type: ignore[arg-type]
        return opened.execute()


def build_plan(archive: Path, local: LocalSettings, options: RestoreOptions = PLAIN) -> RestorePlan:
    with open_restore(archive, local, options, probe=probe_no_peers, clock=LATER) as opened:
        return opened.plan


def files_of(path: Path) -> dict[str, bytes]:
    return {
        str(p.relative_to(path)): p.read_bytes()
        for p in path.rglob("*")
        if p.is_file() and p.name != "lock"
    }
