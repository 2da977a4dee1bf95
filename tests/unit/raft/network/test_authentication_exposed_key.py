"""Tests for the rule that a revoked machine's key derives no trusted certificates."""

from __future__ import annotations

from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.raft.network.authentication import find_exposed_key_reason

MEMBERS = Configuration({m: MemberSpec(f"node-{m}", "", voter=True) for m in "abc"})


def test_removal_without_revocation_exposes_no_key() -> None:
    assert find_exposed_key_reason(MEMBERS.without_member("c", 7).removed, "old") == ""


def test_key_stays_exposed_after_later_revocations_and_a_restore() -> None:
    first = MEMBERS.without_member("c", 7, revoked_s=2000).with_exposed_key("old")
    assert find_exposed_key_reason(first.removed, "new") == ""
    # The clock has stepped back before the second revocation.
    second = first.without_member("b", 8, revoked_s=1000).with_exposed_key("new")
    removed = second.for_restored_member("a", MEMBERS.members["a"]).removed
    for key_id in ("old", "new"):
        assert f"has the cluster key {key_id}" in find_exposed_key_reason(removed, key_id)
    assert find_exposed_key_reason(removed, "newest") == ""


def test_revocation_by_an_older_release_exposes_every_key_until_it_is_repeated() -> None:
    legacy = MEMBERS.without_member("c", 7, revoked_s=1000)
    assert "remove node-c --revoke again" in find_exposed_key_reason(legacy.removed, "new")
    assert find_exposed_key_reason(legacy.with_exposed_key("old").removed, "new") == ""
