"""Which archives of one destination may be deleted, and why the others stay. Pure.

The way things went wrong for others: everything was old because backups had failed for weeks; a
clock was a year off; a policy was mistaken or empty; another cluster used the same bucket; "newest"
was found by name. So the rule of age never decides alone.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

from ..base.clock import CLOCK_SKEW_MS, is_future_dated, rfc3339
from ..base.formatting import format_count
from ..catalogue.backup_records import RestoreTest, RetentionHold, Run
from ..config.model import Keep
from ..config.retention_policy import Policy
from .names import ArchiveName, parse_archive_name, strip_version
from .restore_test_history import Failure, find_failures
from .segment_retention import SegmentPrunePlan

DAY_MS: Final = 86_400_000


@dataclass(frozen=True, slots=True)
class Verdict:
    """One object, and what becomes of it. `instead`: the one that makes it needless, by its name;
    whoever deletes it opens that first."""

    name: str
    delete: bool
    reason: str
    instead: str | None = None


@dataclass(frozen=True, slots=True)
class Plan:
    """The verdicts, the newest archive first and what is not ours last.

    `blocked`: why nothing is deleted although something is old enough. `doubt`: why somebody has to
    say yes first. `error`: why the destination was not examined; then nobody knows what is there.
    `base`: the snapshot with which the changes begin that are to be kept; None: all are, because
    `waits`. `pieces`: what becomes of them.

    `held` are the archives that only the hold after a restore keeps. `ends_hold` is set in a plan
    that ignores such a hold, because confirming that plan ends it.
    """

    verdicts: tuple[Verdict, ...]
    blocked: str | None = None
    doubt: str | None = None
    error: str | None = None
    base: str | None = None
    waits: str | None = None
    pieces: SegmentPrunePlan | None = None
    held: tuple[str, ...] = ()
    ends_hold: bool = False

    @property
    def deletes(self) -> tuple[str, ...]:
        """The names of what goes, the oldest first: what breaks off leaves the newer ones."""
        return tuple(v.name for v in reversed(self.verdicts) if v.delete)

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return {
            "blocked": self.blocked,
            "doubt": self.doubt,
            "error": self.error,
            "ends_hold": self.ends_hold,
            "archives": [
                {"name": each.name, "delete": each.delete, "reason": each.reason}
                | ({"instead": each.instead} if each.instead else {})
                for each in self.verdicts
            ],
            "changes": self.pieces.to_json() if self.pieces else None,
        }


@dataclass(frozen=True, slots=True)
class TimelineCheck:
    """The facts about timelines that retention needs before it deletes anything.

    Attributes:
        has_conflict: Whether timelines of this cluster id conflict.
        outage: Why a conflict cannot be ruled out, or None if the check was complete.
        abandoned: The snapshots of timelines that the cluster does not descend from.
        damaged: The objects that have the name of a snapshot but not its manifest.
    """

    has_conflict: bool = False
    outage: str | None = None
    abandoned: frozenset[str] = frozenset()
    damaged: frozenset[str] = frozenset()


_SINGLE_TIMELINE: Final = TimelineCheck()


@dataclass(frozen=True, slots=True)
class _Ours:
    """An archive of this cluster."""

    name: str
    facts: ArchiveName
    verified: bool

    @property
    def time(self) -> tuple[int, int, int, str]:
        """Its place in time; the name only parts what is equal."""
        return self.facts.created_ms, self.facts.generation, self.facts.revision, self.name


def plan_retention(
    names: Iterable[str],
    policy: Policy,
    now_ms: int,
    *,
    cluster_id: str,
    verified: Collection[str],
    last_run: Run | None,
    tests: Iterable[RestoreTest] = (),
    readable: Collection[str] = (),
    stored_elsewhere: Container[str] = (),
    hold: RetentionHold | None = None,
    timelines: TimelineCheck = _SINGLE_TIMELINE,
    unreadable_records: Collection[str] = (),
) -> Plan:
    """What becomes of each object at one destination.

    `verified` are the names of archives whose copies were confirmed, `last_run` the newest run of
    the cluster, `tests` its restore tests, the newest first. `now_ms` must not be ahead of the real
    time because one machine's clock is. `hold` protects the backups from before a restore.

    `readable` are the destinations that restore tests can read. A failed test does not protect the
    archives that are `stored_elsewhere`. Nothing is deleted while `timelines` may conflict, because
    it is unknown which one is production. Nor is anything deleted while there are
    `unreadable_records`: one may be a failed run or restore test.

    Abandoned and damaged snapshots expire under the same policy, but never take the place of one
    in the cluster's own history.
    """
    ours: list[_Ours] = []
    others: list[Verdict] = []
    for name in names:
        named = parse_archive_name(name)
        if named is None:
            others.append(Verdict(name, False, "no archive of HeroCtl"))
        elif named.cluster_id != cluster_id[:12]:
            others.append(Verdict(name, False, "of another cluster"))
        else:
            ours.append(_Ours(name, named, name in verified))
    ours.sort(key=lambda archive: archive.time, reverse=True)
    present = [archive for archive in ours if not is_future_dated(archive.facts.created_ms, now_ms)]
    kept = {archive.name: "dated in the future" for archive in ours[: len(ours) - len(present)]}
    uncounted = timelines.abandoned | timelines.damaged.difference(verified)
    history = [archive for archive in ours if archive.name not in uncounted]
    present_history = [archive for archive in present if archive.name not in uncounted]
    kept |= {name: why for name, why in _kept(present, policy, now_ms).items() if name in uncounted}
    kept |= _kept(present_history, policy, now_ms)
    needed_here = [archive for archive in ours if archive.name not in stored_elsewhere]
    doubted = _doubted(needed_here, find_failures(tests, readable))
    kept = doubted | kept
    base = _base(present_history, doubted, now_ms - policy.changes_days * DAY_MS)
    if base and policy.changes_days:
        kept.setdefault(
            base, f"changes of {format_count(policy.changes_days, 'day')} begin with it"
        )
    protected = (*_held(present, hold, now_ms), *_held(present_history, hold, now_ms))
    held = {name: why for name, why in protected if name not in kept}
    kept |= held
    age = f"older than {format_count(policy.days, 'day')}"
    verdicts = [Verdict(a.name, a.name not in kept, kept.get(a.name, age)) for a in ours]
    going = [archive for archive in ours if archive.name not in kept]
    wrong = _blocked(history, now_ms, verified, last_run) if history else "there is no backup"
    if timelines.outage is not None:
        wrong = f"the timelines could not be checked for a conflict: {timelines.outage}"
    if timelines.has_conflict:
        wrong = "timelines of this cluster conflict"
    if unreadable_records:
        wrong = f"this node cannot decode backup record {min(unreadable_records)}"
    unsure = None if wrong else _dates(history) or _share(present, going)
    waits = wrong or unsure
    if base is None and not waits:
        waits = f"no verified backup is older than {format_count(policy.changes_days, 'day')}"
    blocked, doubt = (wrong, unsure) if going else (None, None)
    if blocked:
        verdicts = [replace(verdict, delete=False) for verdict in verdicts]
    base = None if waits else base
    return Plan((*verdicts, *others), blocked, doubt, base=base, waits=waits, held=tuple(held))


def holds_segments(hold: RetentionHold, now_ms: int) -> bool:
    """Return whether the stored policy may still need change segments from before the restore."""
    return hold.policy is None or now_ms - hold.policy.changes_days * DAY_MS < hold.restored_ms


def policy_in_force(
    configured: Policy, hold: RetentionHold | None, destinations: Iterable[str]
) -> Policy | None:
    """Return the policy to store in a new snapshot, or None if a hold keeps older backups forever.

    A hold counts until it has ended at all `destinations`. Otherwise a second restore into an empty
    directory would find only the configured policy and delete what the first one protected.
    """
    if hold is None or set(destinations) <= set(hold.ended_at):
        return configured
    return None if hold.policy is None else configured.union(hold.policy)


def plan_versions(plan: Plan, versions: Collection[str], present: Collection[str]) -> Plan:
    """What becomes of former `versions`, which `plan` has judged as if they were there. `present`
    are the objects that a listing shows."""
    with_new_key = {says.content_id: name for name in present if (says := parse_archive_name(name))}

    def judged(verdict: Verdict) -> Verdict:
        if strip_version(verdict.name) in present:  # a forged one may have taken its place
            return replace(verdict, delete=False, reason="former version of one that is there")
        says = parse_archive_name(verdict.name)
        is_young = not (plan.blocked or verdict.delete)
        if is_young and says and says.content_id in with_new_key:
            reason, instead = "it is there with another key", with_new_key[says.content_id]
            return replace(verdict, delete=True, reason=reason, instead=instead)
        return verdict

    return replace(plan, verdicts=tuple(judged(v) for v in plan.verdicts if v.name in versions))


def _kept(present: list[_Ours], policy: Policy, now_ms: int) -> dict[str, str]:
    """The names of the archives that stay, and why; `present` has the newest first."""
    kept: dict[str, str] = {}
    verified = [archive for archive in present if archive.verified]
    if verified:
        # While a clock was wrong the newest state may have got an old date.
        for archive in (verified[0], max(verified, key=lambda a: a.facts.state)):
            kept[archive.name] = "the newest verified one"
    days = format_count(policy.days, "day")
    for archive in present:
        if archive.facts.created_ms > now_ms - policy.days * DAY_MS:
            kept.setdefault(archive.name, f"not older than {days}")
    least = sorted(present, key=lambda a: a.verified, reverse=True)[: policy.keep_at_least]
    for archive in least:
        kept.setdefault(archive.name, f"one of the {policy.keep_at_least} that always stay")
    for name, reason in _periods(present, policy.keep):
        kept.setdefault(name, reason)
    return kept


def _held(
    present: list[_Ours], hold: RetentionHold | None, now_ms: int
) -> Iterator[tuple[str, str]]:
    """Yield the name of each archive that `hold` protects, with the reason."""
    if hold is None:
        return
    older = [archive for archive in present if hold.covers(*archive.facts.state)]
    if hold.policy is None:
        for archive in older:
            yield archive.name, "from before the restore, and no policy was stored with it"
        return
    kept = _kept(present, hold.policy, now_ms)
    # A restore drops the records of verified copies, so the base is chosen by date alone.
    since_ms = now_ms - hold.policy.changes_days * DAY_MS
    base = next((a for a in present if a.facts.created_ms <= since_ms), None)
    if base is not None and hold.policy.changes_days:
        kept.setdefault(base.name, "point-in-time recovery begins with it")
    for archive in older:
        if archive.name in kept:
            yield archive.name, f"the policy from before the restore: {kept[archive.name]}"


def _base(present: list[_Ours], doubted: Container[str], since_ms: int) -> str | None:
    """The newest verified snapshot from before a time: what changed since then is applied to it.
    While nobody knows whether it can be restored, the oldest of those in doubt."""
    base = next((a for a in present if a.verified and a.facts.created_ms <= since_ms), None)
    if base is not None and base.name in doubted:
        base = min((a for a in present if a.name in doubted), key=lambda a: a.facts.state)
    return None if base is None else base.name


def _doubted(ours: list[_Ours], failures: Iterable[Failure]) -> dict[str, str]:
    """Return the backups that failed restore tests protect: the last one that passed and all later
    ones, since nobody knows whether those can be restored. If none passed, that is all of them."""
    reason = "a restore test failed: kept until a restore test passes"
    passes = (failure.last_pass for failure in failures)
    proven = [parse_archive_name(test.archive or "") if test else None for test in passes]
    return {
        archive.name: reason
        for archive in ours
        for good in proven
        if good is None
        or archive.facts.created_ms >= good.created_ms
        or archive.facts.state >= good.state
    }


_PERIODS: Final[tuple[tuple[str, str], ...]] = (
    ("daily", "%Y-%m-%d"),
    ("weekly", "%G-W%V"),
    ("monthly", "%Y-%m"),
    ("yearly", "%Y"),
)


def _periods(present: list[_Ours], keep: Keep) -> Iterator[tuple[str, str]]:
    """The last archive of each of the newest days, weeks, months and years that have one; in UTC.
    A verified one counts more than a later one."""
    for rule, form in _PERIODS:
        count: int = getattr(keep, rule)
        if not count:
            continue
        last: dict[str, _Ours] = {}
        for archive in present:
            created = datetime.fromtimestamp(archive.facts.created_ms / 1000, tz=UTC)
            period = created.strftime(form)
            if period not in last or archive.verified > last[period].verified:
                last[period] = archive
        for period in list(last)[:count]:
            yield last[period].name, f"{rule}: the last one of {period}"


def _blocked(
    ours: list[_Ours], now_ms: int, verified: Collection[str], last_run: Run | None
) -> str | None:
    """Why nothing may be deleted now, whatever its age."""
    newest_ms = max(ours, key=lambda archive: archive.facts.state).facts.created_ms
    if is_future_dated(newest_ms, now_ms):
        return f"a clock is wrong: the newest backup is dated {rfc3339(newest_ms)}"
    if last_run is not None and is_future_dated(last_run.started_ms, now_ms):
        return f"a clock is wrong: the last run began at {rfc3339(last_run.started_ms)}"
    if not any(archive.verified for archive in ours):
        return "no backup is verified here yet"
    if last_run is not None and last_run.archive not in verified:
        began = rfc3339(last_run.started_ms)
        return f"there is no verified backup here of the last run, which began at {began}"
    return None


def _dates(ours: list[_Ours]) -> str | None:
    """Why dates say nothing: older states have later ones than the newest. Either a clock was ahead
    then, or it went back since; what is made afterwards shows which, once it is the larger part."""
    made = sorted(ours, key=lambda a: (a.facts.state, a.facts.created_ms))
    newest_ms = made[-1].facts.created_ms
    later = [at for at, a in enumerate(made) if a.facts.created_ms > newest_ms + CLOCK_SKEW_MS]
    if not later or len(made) - 1 - later[-1] > len(later):
        return None
    return (
        f"a clock was wrong: the newest backup is dated {rfc3339(newest_ms)}, and {len(later)} "
        "from before it are dated later"
    )


def _share(present: list[_Ours], going: list[_Ours]) -> str | None:
    """Why these deletions are not what each day brings: more than half of all would go. Then the
    policy was mistyped, or a leader's clock is ahead – which looks from here like a long pause, so
    after one of those somebody has to say yes, too."""
    if len(going) * 2 <= len(present):
        return None
    return (
        f"{len(going)} of {len(present)} backups would go at once, as after a change of the policy "
        "or of a clock"
    )
