"""Report damage found by a restore, an export or a diff to the running cluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from ...backup.health.damage_recorder import DamageRecorder
from ...backup.inventory.catalog import Catalog
from ...backup.inventory.coverage import ReadResults, assess
from ...backup.inventory.findings import ExpectedContents, Judgement
from ...errors import ArchiveError, HeroctlError
from ...services.backup_records.damage import DamageFinding
from ...values.timeline_ids import format_timeline_id
from .downloads import Downloader, Reporter
from .replay import Replay


@dataclass(frozen=True, slots=True)
class DamageReport:
    """The report of one recovery. `expectations` were read before anything was listed."""

    recorder: DamageRecorder | None
    expectations: Mapping[str, ExpectedContents]
    downloader: Downloader
    reporter: Reporter
    window_start_ms: int
    now_ms: int

    def send(self, catalog: Catalog, replay: Replay | None) -> None:
        """Record the findings, or warn that this failed. `replay` is None if none took place."""
        for name in (location.name for location in catalog.locations):
            if self.recorder is None or name not in self.expectations:
                continue
            if found := self._find_damage(name, catalog, replay):
                try:
                    self.recorder.record(name, Judgement(found))
                except HeroctlError as error:
                    self.reporter.warn(f"the findings at {name} were not recorded: {error}")

    def _find_damage(
        self, destination: str, catalog: Catalog, replay: Replay | None
    ) -> tuple[DamageFinding, ...]:
        damaged = catalog.get_damaged(destination)
        for name, errors in self.downloader.errors.items():
            if isinstance(errors.get(destination), ArchiveError):
                damaged.add(name)
        listing = catalog.build_listing(destination)
        usable = listing.sizes.keys() - damaged
        floors = catalog.find_expired_revisions(usable, self.window_start_ms, self.now_ms)
        expected = self.expectations[destination]
        stop = _find_early_stop(replay, expected)
        found = assess(
            replace(listing, floors=floors),
            replace(
                expected,
                after=max(expected.after, stop or 0),
                revision=expected.revision if stop else 0,
            ),
            ReadResults("verification", damaged=damaged),
        ).judgement.found
        # A recovery lists only the segments that it needs, so other gaps may not be real.
        return tuple(
            each for each in found if each.name or not each.is_missing or each.after == stop
        )


def _find_early_stop(replay: Replay | None, expected: ExpectedContents) -> int | None:
    """Return the revision at which a replay of the cluster's timeline ran out of segments."""
    if replay is None or replay.is_at_target:
        return None
    timeline = format_timeline_id(replay.header.cluster_id, *replay.header.lineage[-1])
    return replay.revision if timeline == expected.timeline else None
