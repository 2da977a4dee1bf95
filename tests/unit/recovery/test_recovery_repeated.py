"""Plans of a restore that was done before, or was begun and not finished."""

from __future__ import annotations

from dataclasses import replace

import pytest
from test_recovery_plan import ARCHIVE, HEAD, RECEIPT, RESTORED, SERVING, SHA, plan, refusal

from heroctl_core.recovery.facts import RestoreOptions, TargetFacts
from heroctl_core.recovery.plan_json import serialize_plan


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
def test_the_same_forced_restore_again(present: TargetFacts, force: bool, refused: bool) -> None:
    """A unit file with --force-bootstrap in it must not drop the new writes at each start."""
    made = plan(present=present, options=RestoreOptions(force_bootstrap=force))
    if refused:
        assert "was restored here at 2026-05-28T20:26:40Z as generation 2" in refusal(made)
    else:
        assert made.refusals == ()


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
def test_the_newest_archive_by_force_again(
    link: str, newest: bool, forced: bool, runs: bool, refused: bool
) -> None:
    """With --latest in the unit file each start finds another archive: the backups that the
    restored cluster made since. What is younger than the last one would be lost."""
    head = replace(HEAD, lineage=((1, "first"), (2, link)))
    since = replace(ARCHIVE, sha256="cd" * 32, header=head)
    present = replace(RESTORED, receipt={**RECEIPT, "forced": forced}, runs=runs)
    made = plan(since, present, options=RestoreOptions(force_bootstrap=True, newest=newest))
    assert bool(made.refusals) == refused
    if refused:
        assert "the newest archive at the time was restored here at 2026-05-28" in refusal(made)


def test_unfinished_restore_is_only_finished() -> None:
    """After a kill between switch and receipt nothing is in the way of the same command."""
    present = replace(RESTORED, receipt={}, unfinished=RECEIPT, untouched=True)
    made = plan(present=present, peers=(SERVING,), options=RestoreOptions(force_bootstrap=True))
    assert made.is_finishing
    assert made.refusals == ()
    other = plan(replace(ARCHIVE, sha256="cd" * 32), present)
    assert not other.is_finishing
    served = replace(present, untouched=False)
    assert not plan(present=served).is_finishing
    forced = RestoreOptions(force_bootstrap=True)
    assert "was restored here at" in refusal(plan(present=served, options=forced))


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
def test_forced_restore_again_before_the_first_start(
    untouched: bool, options: RestoreOptions, finishing: bool
) -> None:
    """Nothing can be lost yet, so the same command succeeds; any other makes a new generation."""
    archive = replace(ARCHIVE, left_out=dict.fromkeys(options.without, 7))
    made = plan(archive, replace(RESTORED, untouched=untouched), options=options)
    assert made.is_finishing == finishing


def test_a_restore_that_was_done_shows_what_it_made() -> None:
    """Not the generation that another restore would make. The wrong cluster is refused even so."""
    options = RestoreOptions(force_bootstrap=True)
    made = plan(present=replace(RESTORED, untouched=True), options=options)
    shown = serialize_plan(made)
    for key in ("generation", "restore_id", "revision", "restored_at"):
        assert shown[key] == RECEIPT[key]
    assert shown["epoch"] == RESTORED.epoch
    wrong = replace(options, confirm_cluster="staging")
    assert "--confirm-cluster is staging" in refusal(
        plan(present=replace(RESTORED, untouched=True), options=wrong)
    )


def test_receipt() -> None:
    """The receipt names archive, generation and time."""
    assert plan(options=RestoreOptions(force_bootstrap=True)).receipt() == {
        "archive": "/b/snap.tar.gz",
        "archive_sha256": SHA,
        "cluster_id": "c1",
        "epoch": 7,
        "forced": True,
        "former": "1-first",
        "generation": 2,
        "paused": False,
        "restore_id": "mine",
        "restored_at": "2026-05-28T20:26:40Z",
        "revision": 12_774_400_001,
        "revoke_tokens": False,
        "undo": False,
        "without": [],
    }
