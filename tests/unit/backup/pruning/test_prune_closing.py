"""The pass of a closing node reads little, and deletes exactly what the ordinary pass would."""

from __future__ import annotations

from collections import Counter
from random import Random
from unittest.mock import Mock

import pytest

from heroctl_core.base.clock import DAY_MS
from heroctl_core.base.threads.cancellation import cancellation_scope
from heroctl_core.config.model import Keep
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.errors import Interrupted, StorageDenied
from heroctl_core.services.backup_records.backup_records import Pruned, Run, RunState
from heroctl_core.services.backup_records.declarations import POLICY_AGE
from tests.harness.backups.script_history import HOUR_S, ScriptHistory

POLICY = RetentionPolicy(10, 1, changes_days=3)


@pytest.fixture
def history(tmp_path):
    return ScriptHistory(tmp_path)


def run_without_disk(history, runs, policy=POLICY, hours=6, recorded_max=100):
    names = []
    for _ in range(runs):
        history.lose_disk(policy, recorded_max)
        names.append(history.run(hours))
    return names


def test_program_without_a_disk_reads_few_manifests_and_deletes_snapshots_and_segments(history):
    names = run_without_disk(history, 45)
    script = history.open(POLICY)
    assert script.retention.is_pass_due()
    deleted = script.close()
    assert deleted & {*names} == {*names[:5]}
    assert len(deleted) > 30 and deleted == history.open(POLICY).keep_running()
    assert script.read_manifests == {*names[-2:], names[-13]}  # The last one is the base.
    assert not script.retention.is_pass_due()
    assert script.backups.pruned()["far"].deleted == 5


def test_program_with_its_disk_reads_the_first_and_the_newest_manifests(history):
    names = [history.run(6) for _ in range(45)]
    script = history.open(POLICY)
    assert script.close() & {*names} == {*names[:5]}
    assert script.read_manifests == {names[0], *names[-15:]}


def test_nothing_is_requested_unless_a_pass_is_due(history):
    run_without_disk(history, 45)
    script = history.open(POLICY)
    script.retention.record_result(Pruned(history.clock.time_ms(), 0))
    script.snapshots.failures["list"] = AssertionError("a request was sent")
    script.retention.prune_before_closing(lambda _: pytest.fail("the timelines were checked"))


def test_pass_that_a_wrong_clock_has_dated_in_the_future_does_not_count(history):
    history.run(6)
    script = history.open(POLICY)
    script.retention.record_result(Pruned(history.clock.time_ms() + 365 * DAY_MS, 0))
    assert script.retention.is_pass_due()


@pytest.mark.parametrize("deletions", [2, 8])
def test_cancelled_pass_stays_due_and_the_next_one_continues(history, deletions):
    run_without_disk(history, 45)
    script = history.open(POLICY)

    def cancel_after_some_deletions():
        if len(script.deleted) >= deletions:
            raise Interrupted("the time is up")

    with pytest.raises(Interrupted), cancellation_scope(cancel_after_some_deletions):
        script.close()
    expired = history.open(POLICY).keep_running()
    assert script.deleted < expired and len(script.deleted) < deletions + 8
    assert script.backups.pruned() == {} and script.retention.is_pass_due()
    assert script.close() == expired


def test_segments_that_the_ordinary_pass_has_queued_are_due(history):
    run_without_disk(history, 45)
    script = history.open(POLICY)
    script.retention.prune_due()
    assert script.retention.is_pass_due()
    assert script.close() == history.open(POLICY).keep_running()


def test_run_that_is_under_way_does_not_use_up_the_pass_that_must_follow_it(history):
    run_without_disk(history, 45)
    script = history.open(POLICY)
    script.retention.prune_due()
    recorded = script.backups.pruned()
    history.clock.advance(60)
    now_ms = history.clock.time_ms()
    script.backups._put_run(Run(now_ms, now_ms, "memory", "m1", state=RunState.RUNNING))
    script.close()
    assert script.backups.pruned() == recorded and script.retention.is_pass_due()


def test_pass_advances_the_age_of_the_policy(history):
    history.run(6)
    script = history.open(POLICY)
    script.close()
    assert POLICY_AGE["far"].read(script.backups).time_ms == history.clock.time_ms()


def test_claims_expire_only_with_a_snapshot_of_this_history(history, monkeypatch):
    run_without_disk(history, 3)
    generation, _ = history.lineage[-1]
    history.clock.advance(60)
    rehearsal = (*history.lineage, (generation + 1, "e" * 16))
    abandoned = history.store_snapshot(rehearsal, history.revision)
    run_without_disk(history, 40)
    script = history.open(POLICY)
    monkeypatch.setattr(script.retention, "_delete_claims", delete_claims := Mock())
    history.clock.advance(120)
    script.node.settings.put("advances the state's time", 1)
    script.close()
    assert abandoned.name in script.deleted
    assert delete_claims.call_args.args[0].generation == generation


def test_rival_of_the_same_generation_is_found_among_the_unread_snapshots(history):
    run_without_disk(history, 2)
    for number in range(45):
        history.run(6)
        if number == 20:
            history.clock.advance(HOUR_S)
            twin = (*history.lineage[:-1], (history.lineage[-1][0], "f" * 16))
            history.store_snapshot(twin, history.revision)
    assert history.open(POLICY).close() == set()


@pytest.mark.parametrize("is_held", [False, True])
def test_damaged_yearly_snapshot_does_not_displace_an_intact_one(history, is_held):
    policy = RetentionPolicy(10, 1, Keep(yearly=5), changes_days=3)
    *_, intact, damaged = run_without_disk(history, 3, policy)
    history.clock.advance(366 * 24 * HOUR_S)
    run_without_disk(history, 15, policy)
    history.snapshots.damage(damaged, b"junk")
    deleted = history.open(POLICY if is_held else policy).close()
    assert deleted and intact not in deleted


@pytest.mark.parametrize("kind", ["store_segment", "store_snapshot"])
def test_late_write_of_a_very_old_disk_stops_the_pass_and_is_reported(history, kind, caplog):
    run_without_disk(history, 35)
    lineage, end = [*history.ends.items()][10]
    getattr(history, kind)(lineage, end + 1)
    run_without_disk(history, 10)
    assert history.open(POLICY).close() == set()
    assert "far: timelines of this cluster conflict" in caplog.text


def test_late_write_of_a_disk_that_no_record_names_any_longer_stops_the_pass(history):
    run_without_disk(history, 45, recorded_max=5)
    history.run(6)
    lineage, end = [*history.ends.items()][10]
    history.store_segment(lineage, end + 1)
    assert history.open(POLICY).close() == set()


def test_lost_snapshot_of_the_last_run_stops_the_pass(history):
    history.snapshots.delete([history.run(6) for _ in range(45)][-1])
    assert history.open(POLICY).close() == set()


def test_program_without_a_disk_is_not_promised_that_retention_resumes(history):
    run_without_disk(history, 10)
    run_without_disk(history, 1, hours=20 * 24)
    script = history.open(POLICY)
    assert script.close() == set()
    warning = script.backups.pruned()["far"].warning
    assert warning.endswith("policy or a wrong clock; see heroctl snapshot prune")


def test_refused_deletion_of_segments_is_recorded(history):
    run_without_disk(history, 20)
    script = history.open(POLICY)
    script.segments.failures["delete"] = StorageDenied("far: denied")
    assert script.close() == set()
    assert "segments cannot be deleted" in script.backups.pruned()["far"].warning


def fill_randomly(history, rng):
    """Add deploys, runs and a few mishaps, and return the retention policy."""
    keep = Keep(*(rng.choice([0, 0, 2, 4]) for _ in range(4)))
    policy = RetentionPolicy(rng.randint(8, 20), rng.randint(1, 30), keep, rng.choice([0, 2, 6]))
    earlier = rng.choice([policy, policy, RetentionPolicy(9, 2, Keep(weekly=3), 8)])
    disk_losses = rng.choice([0, 0.05, 0.5, 1])
    recorded_max = rng.choice([3, 100])
    mishaps = rng.choice([0.02, 0.05])
    names = []
    for _ in range(rng.randint(30, 60)):
        if rng.random() < disk_losses:
            history.lose_disk(earlier, recorded_max)
        names.append(history.run(rng.uniform(1, 24)))
        if rng.random() < mishaps:
            add_mishap(history, rng)
    for name in rng.sample(names, rng.choice([0, 2, 10])):
        history.snapshots.damage(name, b"junk")
    for name in rng.sample(names, rng.choice([0, 0, 5])):
        history.snapshots.delete(name)
    return policy


def add_mishap(history, rng):
    history.clock.advance(HOUR_S)
    store = rng.choice([history.store_segment, history.store_snapshot])
    generation, _ = history.lineage[-1]
    match rng.choice(["old disk", "rehearsal", "twin", "reverted disk", "wrong clock"]):
        case "old disk" if history.ends:
            lineage, end = rng.choice([*history.ends.items()])
            store(lineage, end + rng.choice([1, 500]))
        case "rehearsal":
            history.store_snapshot((*history.lineage, (generation + 1, "e" * 16)), history.revision)
        case "twin" if generation > 1:
            lineage = (*history.lineage[:-1], (generation, "f" * 16))
            history.store_snapshot(lineage, history.revision)
            if rng.random() < 0.5:
                history.store_segment(lineage, history.revision + 1)
        case "reverted disk":
            history.store_snapshot(history.lineage, history.revision + rng.choice([9, 500]))
        case "wrong clock":
            now_ms = history.clock.time_ms()
            history.clock.set_time_ms(now_ms + rng.randint(-30, 30) * DAY_MS)
            history.run(0)
            history.clock.set_time_ms(now_ms)


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(30), marks=pytest.mark.slow),
        pytest.param(range(30, 500), marks=[pytest.mark.long, pytest.mark.timeout(1800)]),
    ],
    ids=["few", "many"],
)
def test_closing_pass_deletes_nothing_that_the_ordinary_pass_keeps(tmp_path, seeds):
    outcomes = Counter()
    for seed in seeds:
        history = ScriptHistory(tmp_path)
        policy = fill_randomly(history, Random(seed))
        script = history.open(policy)
        service = history.open(policy)
        assert script.close() <= service.keep_running(), f"seed {seed}"
        is_quick = len(script.read_manifests) < len(service.read_manifests)
        outcomes[bool(script.deleted), is_quick] += 1
    print(f"by (has deleted, has read less): {outcomes}")
    assert outcomes[True, True] >= len(seeds) / 10
    assert outcomes[False, False] >= len(seeds) / 20
