"""Tests for restore plans: the next generation, refusals and warnings."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.raft.members.membership import EMPTY
from heroctl_core.recovery.facts import (
    ProbedPeer,
    RestoreOptions,
    TargetFacts,
)
from heroctl_core.recovery.planning.plan import make_plan
from heroctl_core.recovery.planning.revisions import ORIGIN_MS
from tests.harness.backups.restore_plans import (
    ARCHIVE,
    FAR,
    FOREIGN,
    HEAD,
    NEW_DISK,
    NOW,
    PRESENT,
    SERVING,
    SHA,
    UP,
    VOTERS,
    get_refusal,
    plan,
)


def test_plan_continues_the_lineage_and_fences_its_voters() -> None:
    restore_plan = plan()
    assert restore_plan.refusals == ()
    assert restore_plan.lineage == ((1, "first"), (2, "mine"))
    assert restore_plan.parent == VOTERS
    assert (restore_plan.epoch, restore_plan.time_ms) == (7, NOW - 1000)
    assert (restore_plan.cluster_id, restore_plan.cluster_name) == ("c1", "prod")
    assert restore_plan.age_s == 3600


def test_larger_epoch_and_time_of_the_archive_are_used() -> None:
    ahead = replace(ARCHIVE, header=replace(HEAD, epoch=9, time_ms=NOW))
    restore_plan = plan(ahead)
    assert (restore_plan.epoch, restore_plan.time_ms) == (10, NOW)


@pytest.mark.parametrize("present", [PRESENT, NEW_DISK])
def test_revision_is_above_any_that_could_have_been_reached(present: TargetFacts) -> None:
    """Normally it is the clock, whichever archive is restored. A state that is ahead of the clock
    counts with one write for each millisecond since its time."""
    clock = NOW - ORIGIN_MS
    high = 10**11
    assert plan(present=present).revision == 1 + clock
    ahead = replace(ARCHIVE, header=replace(HEAD, revision=high))
    assert plan(ahead, present).revision == 1 + high + 3_600_000
    later = replace(ARCHIVE, header=replace(ahead.header, created_ms=NOW + 1))
    assert plan(later, present).revision == 1 + high
    assert plan(present=replace(PRESENT, revision=high)).revision == 1 + high + 1000


def test_repeated_restore_without_a_start_stays_at_the_clock() -> None:
    first = plan()
    restored = replace(PRESENT, revision=first.revision, time_ms=HEAD.time_ms, untouched=True)
    assert plan(present=replace(restored, receipt=first.receipt())).revision == first.revision + 1


def test_online_restore_jumps_only_between_timelines() -> None:
    online = RestoreOptions(online=True)
    assert plan(options=online).revision == PRESENT.revision
    assert plan(FOREIGN, options=online).revision == 1 + NOW - ORIGIN_MS


def test_state_time_that_was_ahead_is_reset() -> None:
    year_ms = 365 * 24 * 3_600_000
    ahead = replace(ARCHIVE, header=replace(HEAD, time_ms=NOW + year_ms))
    for restore_plan in (plan(ahead), plan(present=replace(PRESENT, time_ms=NOW + year_ms))):
        assert restore_plan.time_ms == NOW
        assert "the state's time was 365 days ahead: it is reset to" in " ".join(
            restore_plan.warnings
        )
    behind = make_plan(
        ARCHIVE, PRESENT, (), RestoreOptions(), restore_id="mine", now_ms=NOW - year_ms
    )
    assert behind.time_ms == PRESENT.time_ms
    assert plan(replace(ARCHIVE, header=replace(HEAD, time_ms=NOW + 3_600_000))).warnings == ()


@pytest.mark.parametrize("options", [RestoreOptions(online=True), RestoreOptions()])
def test_time_that_cannot_be_reset_causes_a_warning(options: RestoreOptions) -> None:
    year_ms = 365 * 24 * 3_600_000
    created_ms = HEAD.created_ms if options.online else NOW + year_ms
    head = replace(HEAD, time_ms=NOW + year_ms, created_ms=created_ms)
    restore_plan = plan(replace(ARCHIVE, header=head), options=options)
    assert restore_plan.time_ms == NOW + year_ms
    assert (
        "the state's time will be 365 days ahead of this machine's clock"
        in restore_plan.warnings[0]
    )


def test_newer_archive_generation_has_no_known_parent_voters() -> None:
    later = replace(ARCHIVE, header=replace(HEAD, lineage=((1, "first"), (2, "other"))))
    restore_plan = plan(later, PRESENT)
    assert restore_plan.lineage == ((1, "first"), (2, "other"), (3, "mine"))
    assert restore_plan.parent.members.keys() == PRESENT.fence.members.keys()
    assert restore_plan.parent.voters == frozenset()


def test_empty_directory_continues_the_archives_lineage() -> None:
    restore_plan = plan(present=NEW_DISK)
    assert restore_plan.lineage == ((1, "first"), (2, "mine"))
    assert restore_plan.parent == EMPTY
    assert "on each other node, then" in restore_plan.next_steps[-2]


@pytest.mark.parametrize(
    ("archive", "folder", "expected"),
    [
        (((1, "first"),), ((1, "first"), (2, "b")), ((1, "first"), (2, "b"), (3, "mine"))),
        (((1, "first"), (2, "b")), ((1, "first"),), ((1, "first"), (2, "b"), (3, "mine"))),
        (((1, "first"), (4, "x")), ((1, "first"), (2, "b")), ((1, "first"), (2, "b"), (5, "mine"))),
    ],
    ids=["older archive", "newer archive", "fork"],
)
def test_longer_lineage_is_continued_and_a_fork_keeps_the_local_one(
    archive: tuple[tuple[int, str], ...],
    folder: tuple[tuple[int, str], ...],
    expected: tuple[tuple[int, str], ...],
) -> None:
    restore_plan = plan(
        replace(ARCHIVE, header=replace(HEAD, lineage=archive)), replace(PRESENT, lineage=folder)
    )
    assert restore_plan.lineage == expected
    assert restore_plan.refusals == ()
    result = any(
        "a restore that is not in this data directory's" in text for text in restore_plan.warnings
    )
    assert result == (expected[-1][0] == 5)


def test_generation_is_above_those_of_receipt_and_peers() -> None:
    receipt = {"generation": 6, "archive_sha256": "other", "restore_id": "gone"}
    assert plan(present=replace(PRESENT, receipt=receipt)).generation == 7
    peer = replace(UP, lineage=((1, "first"), (9, "z")))
    options = RestoreOptions(force_bootstrap=True)
    assert (
        plan(present=replace(PRESENT, receipt=receipt), peers=(peer,), options=options).generation
        == 10
    )


@pytest.mark.parametrize(
    ("peers", "force", "words"),
    [
        ((UP,), False, "nodes of this cluster are running: node-2 (127.0.0.1:7102) | stop them"),
        ((UP,), True, None),
        (
            (SERVING,),
            False,
            "the cluster is running with a quorum: node-2 (127.0.0.1:7102) | use heroctl ",
        ),
        ((UP, SERVING), True, "the cluster is running with a quorum: node-2 (127.0.0.1:7102)"),
        ((replace(SERVING, cluster_id="another"),), False, None),
    ],
)
def test_live_peers_need_force_and_a_quorum_always_refuses(
    peers: tuple[ProbedPeer, ...], force: bool, words: str | None
) -> None:
    restore_plan = plan(peers=peers, options=RestoreOptions(force_bootstrap=force))
    if words is None:
        assert restore_plan.refusals == ()
    else:
        assert words in get_refusal(restore_plan)


@pytest.mark.parametrize("force", [False, True])
def test_serving_cluster_refusal_suggests_online_first(force: bool) -> None:
    words = get_refusal(plan(peers=(SERVING,), options=RestoreOptions(force_bootstrap=force)))
    assert words.index("snapshot restore FILE --online") < words.index("or stop them")
    assert ("instead of --force-bootstrap" in words) == force
    undo = RestoreOptions(undo=True, force_bootstrap=True)
    assert "--online" not in get_refusal(plan(peers=(SERVING,), options=undo))


def test_undo_with_joined_members_needs_force() -> None:
    words = get_refusal(plan(options=RestoreOptions(undo=True)))
    assert words.startswith("node-2, node-3 joined the restored generation") and "--force" in words
    assert plan(options=RestoreOptions(undo=True, force_bootstrap=True)).refusals == ()
    alone = replace(PRESENT, members=EMPTY)
    assert plan(present=alone, options=RestoreOptions(undo=True)).refusals == ()


def test_archive_of_another_cluster_needs_its_id() -> None:
    text = get_refusal(plan(FOREIGN))
    assert (
        f"the archive is from another cluster: id {FAR} (prod), "
        "but the data directory has c1 (prod)" in text
    )
    assert "name: --confirm-cluster c9c9c9c9" in text
    restore_plan = plan(FOREIGN, options=RestoreOptions(confirm_cluster="c9c9c9c9"))
    assert restore_plan.refusals == ()
    assert restore_plan.is_foreign
    others = ", ".join(restore_plan.present.others)
    assert f"other members are {others}: discard" in restore_plan.warnings[-1]
    assert (restore_plan.cluster_id, restore_plan.lineage) == (FAR, ((3, "far"), (4, "mine")))
    assert restore_plan.parent == EMPTY


@pytest.mark.parametrize("theirs", ["prod", "staging"])
@pytest.mark.parametrize("given", ["prod", "staging", "c9c9c9c", "c1", "", FAR[1:], FAR + "0"])
def test_name_or_short_prefix_does_not_confirm_a_foreign_archive(theirs: str, given: str) -> None:
    foreign = replace(FOREIGN, header=replace(FOREIGN.header, cluster_name=theirs))
    restore_plan = plan(foreign, options=RestoreOptions(confirm_cluster=given))
    assert f"id {FAR} ({theirs})" in get_refusal(restore_plan)


def test_cluster_id_also_confirms_the_same_cluster() -> None:
    """The same command can therefore be rerun after a kill."""
    present = replace(PRESENT, cluster_id=FAR)
    for given in ("prod", FAR, FAR[:8]):
        assert plan(FOREIGN, present, options=RestoreOptions(confirm_cluster=given)).refusals == ()
    assert "this is cluster prod" in get_refusal(
        plan(FOREIGN, present, options=RestoreOptions(confirm_cluster=FAR[:7]))
    )


def test_differing_cluster_name_causes_a_warning() -> None:
    foreign = replace(FOREIGN, header=replace(FOREIGN.header, cluster_name="staging"))
    for present in (PRESENT, NEW_DISK):
        text = plan(foreign, present).warnings[0]
        assert "was saved in cluster staging; this cluster keeps the name prod" in text
    assert "was saved in cluster" not in str(plan(FOREIGN).warnings)


def test_wrong_cluster_name_is_refused() -> None:
    text = get_refusal(plan(options=RestoreOptions(confirm_cluster="staging")))
    assert "--confirm-cluster is staging, but this is cluster prod" in text


def test_expected_digest_must_match() -> None:
    assert plan(options=RestoreOptions(expect_sha256=SHA.upper())).refusals == ()
    text = get_refusal(plan(options=RestoreOptions(expect_sha256="00" * 32)))
    assert f"has the sha256 {SHA}, but 0000" in text


def test_all_refusals_are_reported() -> None:
    restore_plan = plan(
        peers=(SERVING,), options=RestoreOptions(confirm_cluster="x", expect_sha256="y")
    )
    assert len(restore_plan.refusals) == 3


def test_plan_warns_about_doubtful_archive_and_state() -> None:
    doubtful = replace(ARCHIVE, header=replace(HEAD, stale=True), encrypted=False)
    present = replace(PRESENT, unreadable="segment 3 is damaged", doubtful=4)
    text = "\n".join(plan(doubtful, present).warnings)
    for words in (
        "saved without a quorum",
        "not encrypted",
        "cannot be read (segment 3 is damaged)",
        "4 writes may not have been acknowledged; they are kept in the safety copy",
    ):
        assert words in text
    assert plan().warnings == ()
    (one,) = plan(present=replace(PRESENT, doubtful=1)).warnings
    assert one == "1 write may not have been acknowledged; it is kept in the safety copy"
    saved = replace(PRESENT, doubtful=1, epoch=HEAD.epoch, revision=HEAD.revision)
    assert plan(present=saved).warnings == ()  # The snapshot includes the write.
    assert one in plan(FOREIGN, present=saved).warnings


def test_survivor_is_warned_about_another_one_that_runs() -> None:
    (warning,) = plan(peers=(UP,), options=RestoreOptions(force_bootstrap=True)).warnings
    assert "may have newer writes" in warning and UP.name in warning


EMPTY_STAGING = replace(NEW_DISK, cluster_name="staging")


def test_restore_under_another_name_gets_an_id_of_its_own() -> None:
    staging = plan(present=EMPTY_STAGING)
    qa = plan(present=replace(NEW_DISK, cluster_name="qa"))
    assert len({staging.cluster_id, qa.cluster_id, HEAD.cluster_id}) == 3
    assert staging.refusals == () and len(staging.cluster_id) == 32


@pytest.mark.parametrize("is_seeded", [True, False])
def test_existing_copy_keeps_its_id_and_its_members(*, is_seeded: bool) -> None:
    own_id = plan(present=EMPTY_STAGING).cluster_id if is_seeded else FAR
    restore_plan = plan(present=replace(PRESENT, cluster_name="staging", cluster_id=own_id))
    assert (restore_plan.cluster_id, restore_plan.parent) == (own_id, VOTERS)
    assert bool(restore_plan.refusals) is not is_seeded  # An unrelated archive needs its id.


def test_copy_with_the_id_of_its_source_gets_its_own_at_the_next_restore() -> None:
    restore_plan = plan(present=replace(PRESENT, cluster_name="staging"))
    assert restore_plan.cluster_id == plan(present=EMPTY_STAGING).cluster_id
    assert restore_plan.parent == EMPTY and restore_plan.refusals == ()
    assert "moved away" in restore_plan.nodes["node-2"]


@pytest.mark.parametrize(
    ("saved", "has_warning"),
    [
        pytest.param([1, 2, 3, 4], False, id="forgotten"),
        pytest.param([1, 2, (3, "f" * 16), 4], True, id="after a rival"),
        pytest.param([3, 45], True, id="too recent to be forgotten"),
    ],
)
def test_forgotten_generation_is_not_called_foreign(saved, has_warning):
    def build(links):
        return tuple(each if isinstance(each, tuple) else (each, f"{each:016x}") for each in links)

    present = replace(PRESENT, lineage=build([3, *range(20, 45), *range(46, 50)]))
    warnings = plan(replace(ARCHIVE, header=replace(HEAD, lineage=build(saved))), present).warnings
    assert any("not in this data directory's history" in text for text in warnings) is has_warning
