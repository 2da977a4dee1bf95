"""A forced bootstrap refuses a snapshot without a quorum while a later state is within reach."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.recovery.facts import Loss, RestoreOptions, StoredEnds, TimelineEnd
from heroctl_core.recovery.planning.plan import make_plan
from heroctl_core.snapshot.manifest import MadeOf
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.backups.restore_plans import ARCHIVE, HEAD, NOW, PRESENT, UP, get_refusal

EMERGENCY = replace(ARCHIVE, header=replace(HEAD, stale=True))
SAVED = (HEAD.raft_term, HEAD.raft_index)
SURVIVOR = replace(PRESENT, _log_end=SAVED)
FORCED = RestoreOptions(force_bootstrap=True)
TIMELINE = format_timeline_id(HEAD.cluster_id, *HEAD.lineage[-1])


def plan(archive=EMERGENCY, present=SURVIVOR, peers=(), ends=(), options=FORCED, losses=()):
    stored = StoredEnds(tuple(ends))
    return make_plan(
        archive,
        present,
        peers,
        options,
        restore_id="mine",
        now_ms=NOW,
        stored=stored,
        losses=losses,
    )


def peer(log_end, name="node-2", **changes):
    return replace(UP, name=name, _log_end=log_end, **changes)


def end(revision, state_ms):
    return TimelineEnd(1, revision, NOW, TIMELINE, "far", _state_ms=state_ms)


def warns_about_members(result):
    return any("running members" in warning for warning in result.warnings)


@pytest.mark.parametrize("log_end", [SAVED, (3, 119), (2, 500)])
def test_member_that_is_not_ahead_causes_no_refusal_or_warning(log_end):
    result = plan(peers=[peer(log_end)])
    assert not result.refusals and not warns_about_members(result)


@pytest.mark.parametrize("log_end", [(3, 121), (4, 50)])
def test_member_that_is_ahead_is_named(log_end):
    refusal = get_refusal(plan(peers=[peer((3, 119)), peer(log_end, "node-3")]))
    assert f"on node-3, run: heroctl snapshot save emergency-{log_end[1]}.tar.gz" in refusal


def test_member_of_a_later_generation_is_ahead_but_one_of_a_rival_is_not():
    later = peer((1, 2), lineage=(*HEAD.lineage, (2, "later")))
    assert "on node-2" in get_refusal(plan(peers=[later]))
    rival = plan(peers=[peer((9, 900), lineage=((1, "rival"),))])
    assert not rival.refusals and warns_about_members(rival)


def test_member_that_does_not_report_its_log_is_only_named():
    result = plan(peers=[peer(None)])
    assert not result.refusals and warns_about_members(result)


def test_old_emergency_snapshot_is_refused_on_the_best_member():
    present = replace(PRESENT, _log_end=(4, 140))
    refusal = get_refusal(plan(present=present, peers=[peer((4, 139))]))
    assert refusal.startswith("this node may have writes") and "emergency-140" in refusal


def test_snapshot_of_a_better_member_is_accepted_beside_a_longer_outdated_log():
    assert not plan(present=replace(PRESENT, _log_end=(2, 500))).refusals


def test_members_with_an_entry_that_cannot_be_applied_do_not_refer_to_each_other():
    present = replace(SURVIVOR, unapplied="log entry 121")
    assert not plan(present=present, peers=[peer((3, 121))]).refusals


@pytest.mark.parametrize(
    ("revision", "later_ms", "is_refused"),
    [(101, 0, True), (100, 0, False), (98, -5, False), (98, 5, True)],
    ids=["ahead", "equal", "behind", "shorter history of a later leader"],
)
def test_backup_that_is_ahead_is_offered(revision, later_ms, is_refused):
    refusals = plan(ends=[end(revision, HEAD.time_ms + later_ms)]).refusals
    assert ["--latest --force-bootstrap" in each.hint for each in refusals] == [True] * is_refused


@pytest.mark.parametrize(
    ("revision", "later_ms", "is_refused"),
    [(101, 5, True), (100, 0, False), (99, -5, False), (103, -5, False)],
    ids=["ahead", "equal", "behind", "longer log of a former leader"],
)
def test_latest_backup_is_refused_if_this_node_is_ahead(revision, later_ms, is_refused):
    latest = replace(ARCHIVE, header=replace(HEAD, made_of=MadeOf(0, 2, 0)))
    present = replace(
        PRESENT, _log_end=(3, 130), revision=revision, time_ms=HEAD.time_ms + later_ms
    )
    options = replace(FORCED, newest=True)
    for kind in ("jobs", "metrics"):
        refusals = plan(latest, present, options=options, losses=(Loss(kind, 1, 0, 0),)).refusals
        assert bool(refusals) == (is_refused and kind == "jobs")


@pytest.mark.parametrize(("archive", "options"), [(ARCHIVE, FORCED), (EMERGENCY, RestoreOptions())])
def test_regular_snapshot_or_plain_restore_is_a_choice_to_go_back(archive, options):
    present = replace(PRESENT, _log_end=(4, 140))
    peers = [peer((5, 150))] if options.force_bootstrap else []
    result = plan(archive, present, peers, [end(130, NOW)], options)
    assert not result.refusals
    assert any("has a newer state" in warning for warning in result.warnings)
