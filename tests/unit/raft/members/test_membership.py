"""Tests for configurations, membership planning and the configuration log."""

from __future__ import annotations

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.raft.members.membership import (
    CERTIFICATE_PREFIX,
    EMPTY,
    KEPT_REMOVED,
    Candidate,
    Configuration,
    ConfigurationLog,
    MemberSpec,
    decode,
    from_value,
    plan_next_membership_change,
)
from tests.harness.in_memory.raft_bench import members


@pytest.mark.parametrize(
    ("letters", "quorum"), [("a", 1), ("ab", 2), ("abc", 2), ("abcd", 3), ("abcde", 3)]
)
def test_quorum_is_more_than_half_of_the_voters(letters: str, quorum: int) -> None:
    configuration = members(letters, learners="xyz")
    assert configuration.quorum == quorum
    assert configuration.is_quorum(letters[:quorum])
    assert not configuration.is_quorum([*letters[: quorum - 1], "x", "y", "z", "stranger"])


def test_empty_configuration_has_no_quorum() -> None:
    """A node that does not know its cluster yet must not elect itself."""
    assert not EMPTY.is_quorum({"a"})


def test_encoding_is_independent_of_member_order() -> None:
    one = members("abc")
    other = Configuration(dict(reversed(list(one.members.items()))))
    assert one.encode() == other.encode()
    assert decode(one.encode()) == other


@pytest.mark.parametrize(
    "value", [[], 7, {"a": 1}, {"a": {"name": "n"}}, {"a": None}, {"a": ["n", "x", True]}]
)
def test_invalid_configuration_is_rejected(value: object) -> None:
    with pytest.raises(ValueError, match="invalid configuration"):
        decode(pack(value))


def test_configuration_round_trips_through_plain_values() -> None:
    assert from_value(members("ab", "c").to_value()) == members("ab", "c")


def change(
    current: Configuration,
    candidates: dict[str, str],
    caught_up: str = "",
    answering: str = "abcd",
    missing: str = "",
) -> Configuration | None:
    """Plan the next membership change for `candidates`, which maps member ids to node names."""
    requested = {m: Candidate(name, f"{m}:1") for m, name in candidates.items()}
    sets = map(frozenset, (caught_up, answering, missing))
    return plan_next_membership_change(current, requested, *sets, index=9)


def test_candidate_joins_as_a_learner() -> None:
    after = change(members("abc"), {"d": "node-d"})
    assert after == members("abc", learners="d")


def test_responsive_caught_up_learner_is_promoted() -> None:
    current = members("abc", learners="d")
    learner = {"d": "node-d"}
    assert change(current, learner, caught_up="d") == members("abcd")
    assert change(current, learner) is None
    assert change(current, learner, caught_up="d", answering="abc") is None


def test_promotion_precedes_the_next_join() -> None:
    after = change(members("abc", learners="d"), {"d": "node-d", "e": "node-e"}, caught_up="d")
    assert after == members("abcd")


def test_wiped_node_replaces_its_missing_predecessor() -> None:
    wiped = {"d": "node-c"}
    assert change(members("abc"), wiped) is None
    assert change(members("abc"), wiped, answering="abd") is None
    without = Configuration(members("ab").members, removed={"c": 9})
    assert change(members("abc"), wiped, answering="abd", missing="c") == without
    after = change(members("ab"), wiped)
    assert after is not None
    assert after.members["d"] == MemberSpec("node-c", "d:1", voter=False)


def test_last_member_is_never_removed() -> None:
    assert change(members("a"), {"d": "node-a"}, answering="d", missing="a") is None


def test_member_needed_for_quorum_is_not_replaced() -> None:
    assert change(members("abc"), {"d": "node-c"}, answering="bd", missing="ac") is None
    after = change(members("abcde"), {"f": "node-e"}, answering="abcf", missing="de")
    assert after is not None
    assert after.members.keys() == set("abcd")


def test_existing_member_as_candidate_changes_nothing() -> None:
    assert change(members("abc"), {"c": "node-c"}) is None


def test_removed_id_cannot_rejoin_but_its_name_can() -> None:
    without = members("abc").without_member("c", 7)
    assert change(without, {"c": "node-c"}) is None
    after = change(without, {"c": "node-c", "d": "node-c"})
    assert after is not None
    assert after.members.keys() == set("abd")
    assert after.removed == {"c": 7}


def test_member_can_change_name_and_address() -> None:
    requested = {"b": Candidate("node-b", "b:2")}
    moved = plan_next_membership_change(
        members("abc"), requested, frozenset(), frozenset("abc"), frozenset(), 9
    )
    assert moved == members("abc").with_member("b", MemberSpec("node-b", "b:2", voter=True))
    assert change(members("abc"), {"b": "renamed"}) is not None


def test_unverified_address_is_not_used() -> None:
    """A wrong address in the configuration would make a healthy member unreachable."""
    requested = {"b": Candidate("renamed", ""), "d": Candidate("node-d", "")}
    sets = (frozenset[str](), frozenset("abcd"), frozenset[str]())
    after = plan_next_membership_change(members("abc"), requested, *sets, index=9)
    assert after == members("abc").with_member("b", MemberSpec("renamed", "b:1", voter=True))
    assert plan_next_membership_change(after, requested, *sets, index=10) is None


def test_member_cannot_take_the_name_of_another() -> None:
    assert change(members("abc"), {"b": "node-c"}) is None


def test_only_the_newest_removals_are_remembered() -> None:
    current = members("a")
    for index in range(KEPT_REMOVED + 3):
        current = current.with_member(f"m{index}", MemberSpec("n", "n:1", voter=False))
        current = current.without_member(f"m{index}", index)
    assert set(current.removed.values()) == set(range(3, KEPT_REMOVED + 3))
    assert decode(current.encode()) == current


def test_revocations_do_not_evict_removed_members() -> None:
    """A revocation has a timestamp, which always sorts after a log index."""
    current = members("a")
    for index in range(KEPT_REMOVED + 3):
        current = current.with_member("m", MemberSpec(f"n{index}", "n:1", voter=False))
        current = current.without_member("m", index, revoked_s=1_780_000_000 + index)
    current = current.with_member("b", MemberSpec("b", "b:1", voter=False)).without_member("b", 999)
    assert current.removed["b"] == 999
    names = {name for name in current.removed if name.startswith(CERTIFICATE_PREFIX)}
    assert names == {f"{CERTIFICATE_PREFIX}n{index}" for index in range(3, KEPT_REMOVED + 3)}


def test_restore_keeps_removals_and_revocations() -> None:
    before = (
        members("abcd")
        .without_member("c", 7, revoked_s=1000)
        .without_member("d", 8)
        .without_member("a", 9)
    )
    after = before.for_restored_member("a", before.members["b"])
    assert after.members == {"a": before.members["b"]}
    assert after.removed == {"c": 0, CERTIFICATE_PREFIX + "node-c": 1000, "d": 0}


def build_configuration_log() -> ConfigurationLog:
    """Return a log with configurations at indexes 5, 8 and 12."""
    log = ConfigurationLog(5, members("a"))
    log.record_append(8, members("ab").encode())
    log.record_append(12, members("abc").encode())
    return log


@pytest.mark.parametrize(
    ("index", "letters"), [(5, "a"), (7, "a"), (8, "ab"), (11, "ab"), (12, "abc"), (99, "abc")]
)
def test_lookup_returns_the_newest_configuration_up_to_an_index(index: int, letters: str) -> None:
    assert build_configuration_log().get_at_index(index) == members(letters)


@pytest.mark.parametrize(
    ("index", "letters", "changed"), [(13, "abc", False), (12, "ab", True), (8, "a", True)]
)
def test_truncation_restores_the_previous_configuration(
    index: int, letters: str, changed: bool
) -> None:
    log = build_configuration_log()
    assert log.truncate_from(index) is changed
    assert log.newest == members(letters)


@pytest.mark.parametrize(("index", "letters"), [(7, "a"), (8, "ab"), (11, "ab"), (12, "abc")])
def test_compaction_keeps_the_active_configuration(index: int, letters: str) -> None:
    log = build_configuration_log()
    log.compact_to(index)
    assert log.get_at_index(index) == members(letters)
    assert (log.newest, log.newest_index) == (members("abc"), 12)
