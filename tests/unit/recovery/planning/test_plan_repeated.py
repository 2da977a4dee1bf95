"""Tests for plans of repeated and unfinished restores."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.recovery.facts import RestoreOptions, TargetFacts
from heroctl_core.recovery.planning.plan_json import serialize_plan
from tests.harness.backups.restore_plans import (
    ARCHIVE,
    HEAD,
    RECEIPT,
    RESTORED,
    SERVING,
    SHA,
    get_refusal,
    plan,
)


@pytest.mark.parametrize(
    ("present", "force", "refused"),
    [
        (RESTORED, True, True),
        (replace(RESTORED, lineage=((1, "first"), (2, "mine"), (3, "later"))), True, True),
        (RESTORED, False, False),
        (replace(RESTORED, lineage=((1, "first"),)), True, False),
        (replace(RESTORED, receipt={**RECEIPT, "archive_sha256": "00"}), True, False),
        (replace(RESTORED, receipt={}), True, False),
    ],
    ids=["again", "again, later", "plain", "another disk", "another archive", "no receipt"],
)
def test_same_forced_restore_is_refused_the_second_time(
    present: TargetFacts, force: bool, refused: bool
) -> None:
    """A unit file with --force-bootstrap in it must not drop the new writes at each start."""
    restore_plan = plan(present=present, options=RestoreOptions(force_bootstrap=force))
    if refused:
        assert "was restored here at 2026-05-28T20:26:40Z as generation 2" in get_refusal(
            restore_plan
        )
    else:
        assert restore_plan.refusals == ()


@pytest.mark.parametrize(
    ("link", "newest", "forced", "runs", "refused"),
    [
        ("mine", True, True, False, True),
        ("mine", False, True, False, False),
        ("mine", True, False, False, False),
        ("mine", True, True, True, False),
        ("other", True, True, False, False),
    ],
    ids=["unit file", "a file that was chosen", "first by force", "lost its quorum", "older"],
)
def test_repeated_forced_restore_of_latest_is_refused(
    link: str, newest: bool, forced: bool, runs: bool, refused: bool
) -> None:
    """With --latest in a unit file, each start would find a newer backup and lose later writes."""
    head = replace(HEAD, lineage=((1, "first"), (2, link)))
    since = replace(ARCHIVE, sha256="cd" * 32, header=head)
    present = replace(RESTORED, receipt={**RECEIPT, "forced": forced}, runs=runs)
    restore_plan = plan(since, present, options=RestoreOptions(force_bootstrap=True, newest=newest))
    assert bool(restore_plan.refusals) == refused
    if refused:
        assert "the newest archive at the time was restored here at 2026-05-28" in get_refusal(
            restore_plan
        )


def test_unfinished_restore_is_only_finished() -> None:
    present = replace(RESTORED, receipt={}, unfinished=RECEIPT, untouched=True)
    restore_plan = plan(
        present=present, peers=(SERVING,), options=RestoreOptions(force_bootstrap=True)
    )
    assert restore_plan.is_finishing
    assert restore_plan.refusals == ()
    other = plan(replace(ARCHIVE, sha256="cd" * 32), present)
    assert not other.is_finishing
    served = replace(present, untouched=False)
    assert not plan(present=served).is_finishing
    forced = RestoreOptions(force_bootstrap=True)
    assert "was restored here at" in get_refusal(plan(present=served, options=forced))


@pytest.mark.parametrize(
    ("untouched", "options", "finishing"),
    [
        (True, RestoreOptions(force_bootstrap=True), True),
        (False, RestoreOptions(force_bootstrap=True), False),
        (True, RestoreOptions(), False),
        (True, RestoreOptions(force_bootstrap=True, revoke_tokens=True), False),
        (True, RestoreOptions(force_bootstrap=True, paused=True), False),
        (True, RestoreOptions(force_bootstrap=True, without=("metrics",)), False),
    ],
)
def test_identical_forced_restore_before_first_start_only_finishes(
    untouched: bool, options: RestoreOptions, finishing: bool
) -> None:
    archive = replace(ARCHIVE, left_out=dict.fromkeys(options.without, 7))
    restore_plan = plan(archive, replace(RESTORED, untouched=untouched), options=options)
    assert restore_plan.is_finishing == finishing


def test_finished_restore_reports_its_original_result() -> None:
    options = RestoreOptions(force_bootstrap=True)
    restore_plan = plan(present=replace(RESTORED, untouched=True), options=options)
    shown = serialize_plan(restore_plan)
    for key in ("generation", "restore_id", "revision", "restored_at"):
        assert shown[key] == RECEIPT[key]
    assert shown["epoch"] == RESTORED.epoch
    wrong = replace(options, confirm_cluster="staging")
    assert "--confirm-cluster is staging" in get_refusal(
        plan(present=replace(RESTORED, untouched=True), options=wrong)
    )


def test_receipt_names_archive_generation_and_time() -> None:
    assert plan(options=RestoreOptions(force_bootstrap=True)).receipt() == {
        "archive": "/b/snap.tar.gz",
        "archive_sha256": SHA,
        "cluster_id": "c1",
        "epoch": 7,
        "forced": True,
        "former": "1-first",
        "generation": 2,
        "others_destroyed": False,
        "paused": False,
        "restore_id": "mine",
        "restored_at": "2026-05-28T20:26:40Z",
        "revision": 12_774_400_001,
        "revoke_tokens": False,
        "undo": False,
        "without": [],
    }
