"""Tests for admin requests: removing and listing members through any node."""

from __future__ import annotations

import pytest

from heroctl_core.errors import (
    CommandRejected,
    HeroctlError,
    NodeFault,
    NoLeader,
    OutcomeUnknown,
    Overloaded,
    ReadOnly,
    RecoveryError,
)
from heroctl_core.raft.interface import AdminOperation, Member
from heroctl_core.raft.members.membership import CERTIFICATE_PREFIX, Candidate, MemberSpec
from heroctl_core.raft.requests.admin_requests import decode_response, encode_response
from heroctl_core.version import __version__
from tests.harness.in_memory.raft_bench import RaftBench


def remove(bench: RaftBench, through: str, member: str) -> HeroctlError | None:
    """Remove a member and return the error, if any."""
    request = bench.nodes[through].admin_requests.submit(AdminOperation.REMOVE, member)
    bench.run(0.3)
    error = request.exception(0)
    assert error is None or isinstance(error, HeroctlError)
    return error


@pytest.mark.parametrize("through", ["a", "b"])
def test_member_is_removed_by_name_or_id(through: str) -> None:
    bench = RaftBench()
    leader = bench.start_cluster("abcd")
    assert remove(bench, through, "node-d") is None
    assert leader.configuration.members.keys() == set("abc")
    assert leader.core.commit_index >= leader.configuration.removed["d"]
    assert remove(bench, through, "c") is None
    assert leader.configuration.voters == {"a", "b"}


def test_leader_transfers_leadership_before_its_removal() -> None:
    bench = RaftBench()
    bench.start_cluster()
    assert remove(bench, "a", "node-a") is None
    [leader] = [node for node in bench.nodes.values() if node.leading]
    assert leader.member_id in "bc"
    assert leader.configuration.members.keys() == set("bc")


def test_removal_that_would_lose_quorum_is_refused() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.stop("c")
    error = remove(bench, "a", "node-b")
    assert isinstance(error, RecoveryError)
    assert "removing node-b would leave no quorum: no response from node-c" in str(error)
    assert "node-c" in str(error.hint)
    assert remove(bench, "a", "node-c") is None
    assert leader.configuration.voters == {"a", "b"}
    assert remove(bench, "a", "node-b") is None
    error = remove(bench, "a", "node-a")
    assert "is the last voter" in str(error)


def test_connected_but_silent_voter_does_not_count_for_quorum() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.run(1.1, cut="c")
    assert "c" in leader.connected
    request = leader.admin_requests.submit(AdminOperation.REMOVE, "b")
    bench.run(0.1, cut="c")
    assert "no response from node-c" in str(request.exception(0))


def test_members_are_removed_one_at_a_time() -> None:
    bench = RaftBench()
    leader = bench.start_cluster("abcde")
    request = [leader.admin_requests.submit(AdminOperation.REMOVE, member) for member in "de"]
    bench.run(0.1, cut="bcde")
    assert len(leader.configuration.members) == 4
    assert not any(each.done() for each in request)
    bench.run(0.3)
    assert leader.configuration.members.keys() == set("abc")
    assert [each.result(0) for each in request] == [(), ()]


def test_admin_requests_beyond_the_limit_fail_immediately() -> None:
    bench = RaftBench()
    bench.start_cluster()
    node = bench.nodes["b"]
    node.elections.on_leader_disconnected()
    request = [node.admin_requests.submit(AdminOperation.MEMBERS, "") for _ in range(65)]
    bench.run_iteration("b")
    assert [each.done() for each in request] == [False] * 64 + [True]
    assert isinstance(request[-1].exception(0), Overloaded)


def test_request_resolves_the_name_to_a_member_id() -> None:
    """The name may belong to another node by the time the request is retried."""
    bench = RaftBench()
    bench.start_cluster("abcd")
    bench.nodes["b"].admin_requests.submit(AdminOperation.REMOVE, "node-d")
    bench.run_iteration("b")
    assert [sent.frame[3] for sent in bench.sent if sent.frame[0] == "ask"] == ["d"]


def test_request_waits_until_the_leader_is_connected() -> None:
    """Otherwise its outcome would be unknown."""
    bench = RaftBench()
    bench.start_cluster()
    node = bench.nodes["b"]
    node.set_connected("a", connected=False)
    assert node.leader_id == "a"
    request = node.admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run_iteration("b")
    assert not [sent for sent in bench.sent if sent.frame[0] == "ask"]
    node.set_connected("a", connected=True)
    bench.run(0.1)
    assert len(request.result(0)) == 3


def test_response_from_a_non_leader_is_ignored() -> None:
    bench = RaftBench()
    bench.start_cluster()
    request = bench.nodes["b"].admin_requests.submit(AdminOperation.REMOVE, "node-c")
    bench.run_iteration("b")
    [number] = [sent.frame[1] for sent in bench.sent if sent.frame[0] == "ask"]
    bench.receive("b", "c", ["told", number, encode_response(())])
    assert not request.done()
    bench.receive("b", "a", ["told", number, encode_response(())])
    assert request.result(0) == ()


def test_removing_an_unknown_member_is_not_found() -> None:
    bench = RaftBench()
    bench.start_cluster()
    error = remove(bench, "c", "node-x")
    assert isinstance(error, CommandRejected)
    assert error.reason == "not_found"


def test_certificates_are_revoked_with_their_member() -> None:
    bench = RaftBench()
    leader = bench.start_cluster("abcde")
    now_s = bench.clock.time_ms() // 1000
    assert remove(bench, "b", CERTIFICATE_PREFIX + "node-d") is None
    assert leader.configuration.members.keys() == set("abce")
    assert 0 <= leader.configuration.removed[CERTIFICATE_PREFIX + "node-d"] - now_s <= 1
    before = leader.configuration
    assert remove(bench, "c", CERTIFICATE_PREFIX + "node-d") is None
    assert leader.configuration.members == before.members
    leader.leadership.append_configuration(
        before.with_member("f", MemberSpec("node-d", "f:1", voter=False))
    )
    assert remove(bench, "c", CERTIFICATE_PREFIX + "node-d") is None
    assert leader.configuration.members.keys() == set("abce")


def test_second_revocation_covers_newer_certificates() -> None:
    bench = RaftBench()
    leader = bench.start_cluster("abcde")
    assert remove(bench, "b", CERTIFICATE_PREFIX + "node-d") is None
    first_s = leader.configuration.removed[CERTIFICATE_PREFIX + "node-d"]
    back = leader.configuration.with_member("f", MemberSpec("node-d", "f:1", voter=False))
    leader.leadership.append_configuration(back)
    bench.run(2.0)
    assert remove(bench, "c", "node-d") is None
    assert remove(bench, "c", CERTIFICATE_PREFIX + "node-d") is None
    assert leader.configuration.removed[CERTIFICATE_PREFIX + "node-d"] > first_s


@pytest.mark.parametrize("name", ["d", "node-d"])
def test_revoking_after_a_plain_removal_is_not_found(name: str) -> None:
    """The certificates of a member that is already removed are no longer known."""
    bench = RaftBench()
    bench.start_cluster("abcde")
    assert remove(bench, "b", "d") is None
    error = remove(bench, "b", CERTIFICATE_PREFIX + name)
    assert isinstance(error, CommandRejected)
    assert error.reason == "not_found"


def test_removal_is_idempotent() -> None:
    bench = RaftBench()
    bench.start_cluster("abcd")
    assert remove(bench, "b", "d") is None
    assert remove(bench, "c", "d") is None


def test_request_is_retried_with_the_next_leader() -> None:
    bench = RaftBench()
    bench.start_cluster("abcde")
    request = bench.nodes["b"].admin_requests.submit(AdminOperation.REMOVE, "node-e")
    bench.run_iteration("b")
    bench.deliver(cut="cd")
    bench.sent.clear()
    bench.elect("c", cut="a")
    bench.run(0.5, cut="a")
    assert request.result(0) == ()
    assert bench.nodes["c"].configuration.members.keys() == set("abcd")


def test_request_without_quorum_fails_immediately() -> None:
    bench = RaftBench()
    bench.start_cluster()
    for letter in "ac":
        bench.stop(letter)
    bench.run(1.1)
    request = bench.nodes["b"].admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run(0.2)
    assert isinstance(request.exception(0), ReadOnly)


def test_requests_complete_on_timeout_leader_loss_and_shutdown() -> None:
    bench = RaftBench()
    bench.start_cluster()
    node = bench.nodes["b"]
    node.elections.on_leader_disconnected()
    alone = node.admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run_iteration("b")
    bench.clock.advance(9.99)
    node.admin_requests.fail_expired()
    assert not alone.done()
    bench.clock.advance(0.01)
    node.admin_requests.fail_expired()
    assert isinstance(alone.exception(0), NoLeader)
    bench = RaftBench()
    bench.start_cluster()
    request = bench.nodes["b"].admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run_iteration("b")
    bench.nodes["b"].admin_requests.fail_pending(lambda: NoLeader("gone"))
    assert isinstance(request.exception(0), OutcomeUnknown)
    waits = bench.nodes["b"].admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.nodes["b"].admin_requests.close(lambda: NodeFault("stopped"))
    late = bench.nodes["b"].admin_requests.submit(AdminOperation.MEMBERS, "")
    assert isinstance(waits.exception(0), NodeFault)
    assert isinstance(late.exception(0), NodeFault)


def test_follower_can_list_members_as_the_leader_sees_them() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    last = leader.log.entries[-1][1]
    request = bench.nodes["c"].admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run(0.2)
    listed = {member.name: member for member in request.result(0)}
    assert {name: member.match_index for name, member in listed.items()} == {
        "node-a": last,
        "node-b": last,
        "node-c": last,
    }
    assert [name for name, member in listed.items() if member.leads] == ["node-a"]
    assert all(m.heard_s is not None and m.heard_s < 0.5 for m in listed.values())
    assert all(m.connected for m in listed.values())


def test_local_member_list_has_only_locally_known_facts() -> None:
    bench = RaftBench()
    bench.start_cluster()
    node = bench.nodes["b"]
    node.candidates = {"a": Candidate("node-a", "a:1", "0.0.1")}
    node.set_connected("c", connected=False)
    listed = {member.member_id: member for member in node.list_members()}
    assert [listed[m].match_index for m in "abc"] == [None, None, None]
    assert [listed[m].version for m in "abc"] == ["0.0.1", __version__, ""]
    assert [listed[m].connected for m in "abc"] == [True, True, False]
    assert listed["b"].heard_s == 0.0


@pytest.mark.parametrize(
    "outcome",
    [
        (),
        (Member("m1", "n1", "n1:1", voter=True, connected=False, match_index=7, heard_s=0.5),),
        RecoveryError("refused", hint="do this"),
        CommandRejected("not_found", "no member"),
        Overloaded("too many"),
    ],
)
def test_response_round_trips(outcome: object) -> None:
    again = decode_response(encode_response(outcome))  # type: ignore[arg-type]
    if isinstance(outcome, HeroctlError):
        assert type(again) is type(outcome)
        assert (str(again), again.hint) == (str(outcome), outcome.hint)  # type: ignore[union-attr]
    else:
        assert again == outcome


@pytest.mark.parametrize("rubbish", [b"", b"\xc1", b"\xc0", b"\x91\xa1x", b"\x91\x91\x01", b"\x05"])
def test_malformed_response_disconnects_the_peer(rubbish: bytes) -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.nodes["b"].admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run_iteration("b")
    [number] = [sent.frame[1] for sent in bench.sent if sent.frame[0] == "ask"]
    with pytest.raises(ConnectionError):
        bench.receive("b", "a", ["told", number, rubbish])


def test_unknown_operation_disconnects_the_peer() -> None:
    bench = RaftBench()
    bench.start_cluster()
    with pytest.raises(ConnectionError):
        bench.receive("a", "b", ["ask", 1, "explode", ""])
