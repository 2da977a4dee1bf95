"""What the cluster expects at a destination, and the findings reported to it. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING

from ...base.clock import DAY_MS
from ...services.backup_records.damage import DamageFinding, Finder, parse_finding
from ...values.value import build_dataclass
from ..naming.names import parse_archive_name, parse_segment_name, strip_version

if TYPE_CHECKING:
    from ...responses.backups import ExpectedContentsJson


@dataclass(frozen=True, slots=True)
class ExpectedContents:
    """What a destination holds according to the cluster's records.

    Read it before the destination is listed, so that a concurrent upload does not look lost.

    Attributes:
        timeline: The id of the cluster's timeline.
        generation: The generation of that timeline.
        snapshot: The name of the newest snapshot that was stored there.
        after: The revision that precedes the uploaded changes.
        revision: The last revision of the uploaded changes, or 0 without continuous backup.
        findings: What is already known to be damaged or lost.
        snapshot_sizes: The size of every snapshot that was stored there, by name.
        url_id: The URL that these records describe, if that is known. See `compute_url_id`.
    """

    timeline: str
    generation: int
    snapshot: str | None = None
    after: int = 0
    revision: int = 0
    findings: tuple[DamageFinding, ...] = ()
    snapshot_sizes: Mapping[str, int] = field(default_factory=dict)
    url_id: str | None = None


@dataclass(frozen=True, slots=True)
class Judgement:
    """The findings that an observation proves, and the known ones that it disproves."""

    found: tuple[DamageFinding, ...] = ()
    disproved: tuple[DamageFinding, ...] = ()


def parse_expectation(body: ExpectedContentsJson) -> ExpectedContents:
    findings = tuple(map(parse_finding, body["findings"]))
    return build_dataclass(ExpectedContents, {**body, "findings": findings})


def build_finding(
    name: str, found_ms: int, found_by: Finder, *, is_missing: bool = False
) -> DamageFinding:
    """Return the finding that the snapshot or change segment called `name` is damaged or lost."""
    if (segment := parse_segment_name(name)) is not None:
        extent = segment.generation, segment.after, segment.revision
        return DamageFinding("segment", name, *extent, found_ms, found_by, is_missing)
    snapshot = parse_archive_name(name)
    assert snapshot is not None, name
    extent = snapshot.generation, snapshot.revision - 1, snapshot.revision
    return DamageFinding("snapshot", name, *extent, found_ms, found_by, is_missing)


def is_plausible(finding: DamageFinding) -> bool:
    """Return whether a client's finding is one that `assess` could have produced."""
    if (name := finding.name) is None:
        is_new = finding.lost_until is None and finding.lost_ms is None
        return is_new and finding.after < finding.revision
    if not (parse_segment_name(name) or parse_archive_name(name)) or name != strip_version(name):
        return False
    origin = finding.found_ms, finding.found_by
    return finding == build_finding(name, *origin, is_missing=finding.is_missing)


def find_latest_window_start_ms(windows: Iterable[tuple[int, int]], now_ms: int) -> int:
    """Return the latest start that the recovery window may ever have had.

    `windows` has the time and the `keep_days` of each snapshot, which applied at most until the
    next one. Changes that expired under a shorter window do not come back when it is raised.
    """
    pairs = pairwise([*sorted(windows), (now_ms, 0)])
    starts = (min(end_ms, now_ms) - days * DAY_MS for (_, days), (end_ms, _) in pairs if days)
    return max(starts, default=0)
