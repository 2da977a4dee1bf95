"""Invariants of retention, for any archives, policy, records and time."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.backup.naming.names import build_archive_name, parse_archive_name
from heroctl_core.backup.naming.ownership import Owner
from heroctl_core.backup.pruning.retention import RetentionFacts, plan_retention
from heroctl_core.base.clock import CLOCK_SKEW_MS, DAY_MS
from heroctl_core.config.model import Keep
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.services.backup_records.backup_records import Run, RunState

OURS = "a1" * 16
THEIRS = "b2" * 16
START_MS = 1_797_390_000_000
HALF_DAY_MS = DAY_MS // 2


def make_archive_name(age: int, revision: int, cluster: int) -> str:
    """Return an archive name. Cluster names are unordered, and every fifth id is foreign."""
    cluster_id = THEIRS if cluster % 5 == 0 else OURS
    created_ms = START_MS - age * HALF_DAY_MS
    return build_archive_name(
        "c0" if cluster == 9 else "c1", cluster_id, 1, revision, created_ms, f"{revision:064x}"
    )


NAMES = st.builds(make_archive_name, st.integers(-9, 400), st.integers(1, 99), st.integers(0, 9))


@st.composite
def situations(draw: st.DrawFn) -> tuple[set[str], dict[str, Any]]:
    """Draw the objects at a destination, and the other inputs of a retention plan."""
    names = draw(st.sets(NAMES, min_size=5, max_size=30)) | {"notes.txt"}
    verified = names - draw(st.sets(st.sampled_from(sorted(names))))
    newest = max(verified, key=lambda name: name[11:], default=None)
    began_ms = START_MS - draw(st.integers(-3, 50)) * HALF_DAY_MS
    run = Run(began_ms, began_ms, "n1", "m1", state=RunState.DONE, archive=newest)
    period = st.integers(0, 3)
    known = {
        "policy": RetentionPolicy(
            draw(st.integers(1, 99)),
            draw(st.integers(1, 5)),
            draw(st.builds(Keep, period, period, period, period)),
        ),
        "now_ms": START_MS + draw(st.integers(-5, 100)) * HALF_DAY_MS,
        "facts": RetentionFacts(
            Owner("c1", OURS), verified=verified, last_run=draw(st.sampled_from([None, run]))
        ),
    }
    return names, known


@given(situations())
def test_protected_archives_are_never_deleted(situation: tuple[set[str], dict[str, Any]]) -> None:
    """Retention keeps the newest verified, `keep_at_least`, recent, future and foreign ones."""
    names, known = situation
    gone = set(plan_retention(names, **known).deletes)
    limit_ms = known["now_ms"] + CLOCK_SKEW_MS
    facts = {name: found for name in names if (found := parse_archive_name(name))}
    ours = {
        name
        for name, found in facts.items()
        if (found.cluster, found.cluster_id) == ("c1", OURS[:12])
    }
    past = {name for name in ours if facts[name].created_ms <= limit_ms}
    good = past & known["facts"].verified
    assert gone <= past
    for name in gone:
        assert facts[name].created_ms <= known["now_ms"] - known["policy"].retention_days * DAY_MS
    least = known["policy"].keep_at_least
    assert len(past - gone) >= min(least, len(past))
    assert len(good - gone) >= min(least, len(good))
    if good:
        assert max(facts[name].created_ms for name in good) == max(
            facts[name].created_ms for name in good - gone
        )
        states = {name: (facts[name].generation, facts[name].revision) for name in good}
        assert max(states.values()) == max(states[name] for name in good - gone)


@given(st.sets(st.integers(0, 400), min_size=1), st.integers(0, 200), st.integers(1, 99))
def test_nothing_is_deleted_automatically_after_clock_went_back(
    ages: set[int], back: int, retention_days: int
) -> None:
    history = {make_archive_name(age, 1000 - age, 1) for age in ages}
    behind_ms = START_MS - min(ages) * HALF_DAY_MS - CLOCK_SKEW_MS - 1000 - back * HALF_DAY_MS
    newest = build_archive_name("c1", OURS, 1, 1001, behind_ms, "ab" * 32)
    run = Run(behind_ms, behind_ms, "n1", "m1", state=RunState.DONE, archive=newest)
    names = history | {newest}
    policy = RetentionPolicy(retention_days, 1)
    facts = RetentionFacts(Owner("c1", OURS), verified=names, last_run=run)
    for now_ms in (behind_ms, START_MS):
        plan = plan_retention(names, policy, now_ms, facts)
        assert plan.doubt or not plan.deletes


@given(situations())
def test_retention_plan_is_idempotent(
    situation: tuple[set[str], dict[str, Any]],
) -> None:
    names, known = situation
    left = names - set(plan_retention(names, **known).deletes)
    assert plan_retention(left, **known).deletes == ()
