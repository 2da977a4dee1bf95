"""A frame that is still arriving delays elections for a limited time, and confirms nothing."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import Mock

import pytest

from heroctl_core import limits
from heroctl_core.raft.members.membership import Candidate
from tests.harness.in_memory.raft_bench import RaftBench
from tests.harness.raft.transport_ends import TAG, Make, Raw, framed, hello, make, run

__all__ = ["make"]


@pytest.fixture
def bench() -> RaftBench:
    bench = RaftBench()
    bench.start_cluster()
    return bench


def trickle(bench: RaftBench, seconds: float, *links: str) -> None:
    """Let bytes, but no complete frame, arrive on each link, such as "ab" from a to b."""
    for _ in range(round(seconds / 0.05)):
        bench.clock.advance(0.05)
        for letter in bench.nodes:
            bench.run_iteration(letter)
        for source, target in links:
            bench.nodes[target].partial_frames.record_progress(source)
        frames = bench.sent
        bench.sent = []
        for source, target, frame in frames:
            if source + target not in links:
                bench.nodes[target].receive(source, frame)


@pytest.mark.parametrize(("is_embedded", "limit_s"), [(False, 5), (True, 7)])
def test_followers_wait_for_a_slow_frame_but_not_forever(
    bench: RaftBench, is_embedded: bool, limit_s: float
) -> None:
    for node in bench.nodes.values():
        node.candidates = {"a": Candidate("node-a", "a:1", is_embedded=is_embedded)}
        node.stalls._get_ack_age_s = lambda _: 0.0
    term = bench.nodes["a"].core.term
    trickle(bench, 3.5, "ab", "ac")
    assert {node.leader_id for node in bench.nodes.values()} == {"a"}
    trickle(bench, limit_s - 3.5, "ab", "ac")
    assert bench.nodes["b"].core.term > term


def test_leader_waits_for_forwarded_writes_but_not_forever(bench: RaftBench) -> None:
    trickle(bench, 3.5, "ba", "ca")
    assert bench.nodes["a"].leading
    trickle(bench, 0.6, "ba", "ca")
    assert not bench.nodes["a"].leading


def test_notices_confirm_no_read_renewal_or_write(bench: RaftBench) -> None:
    leader = bench.nodes["a"]
    respond = Mock()
    current_at_s = bench.nodes["b"].freshness.current_at_s
    read = leader.reads.submit()
    write = bench.write("a", 1)
    leader.locks.renew_leases([b"x" * 16], [], respond)
    trickle(bench, 3.0, "ab", "ac")
    assert leader.leading
    assert not (read.done() or write.done() or respond.called)
    assert bench.nodes["b"].freshness.current_at_s == current_at_s


def test_only_the_leader_and_its_term_count(bench: RaftBench) -> None:
    leader = bench.nodes["a"]
    for _ in range(12):
        leader.receive("b", ["stale", leader.core.term - 1])
        bench.nodes["b"].partial_frames.record_progress("c")
        bench.run(0.1, cut="abc")
    assert not leader.leading and bench.nodes["b"].leader_id is None


def test_snapshot_chunks_are_not_sent_again_while_they_arrive(bench: RaftBench) -> None:
    leader = bench.nodes["a"]
    ref = bench.write_dump("a")
    source = Mock(size=limits.MIB, read=lambda _, length: bytes(length))
    leader.sender._dumps = Mock(open_dump_for_sending=lambda _: source)
    for _ in range(6):
        leader.sender.send_chunks({"b"}, ref, leader.core.term)
        bench.clock.advance(0.5)
        leader.receive("b", ["stale", leader.core.term])
    offsets = [frame[3] for _, _, frame in bench.sent if frame[0] == "inst"]
    assert offsets and len(offsets) == len(set(offsets))


def test_transport_reports_only_bytes_that_complete_no_frame(make: Make) -> None:
    end = make(hello("a"))
    with closing(Raw(end)) as peer:
        peer.say_hello(hello("b"))
        run([end], lambda: end.relations)
        frame = peer.seal(framed(["ping"], TAG))
        peer.send(frame[:-1])
        run([end], lambda: end.partial_frames)
        peer.send(frame[-1:])
        run([end], lambda: end.frames)
    assert end.partial_frames == ["b"]
