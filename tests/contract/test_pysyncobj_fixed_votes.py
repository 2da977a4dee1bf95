"""Our engine ignores the votes, commits and responses that stock pysyncobj wrongly counts.

These scenarios cover the safety rows 7 to 13 of docs/internals/pysyncobj.md. Rows 0 to 6 are in
test_pysyncobj_fixed.py, and tests/contract/test_pysyncobj_stock.py shows the defects.
"""

from __future__ import annotations

import pytest

from heroctl_core.base.codec import unpack
from heroctl_core.errors import NodeFault
from heroctl_core.raft.consensus.votes import may_participate
from heroctl_core.raft.log.records import LogCheckpoint
from heroctl_core.raft.network.handshake import Hello, Relation, classify_peer
from heroctl_core.state.outcome import Applied
from tests.harness.in_memory.memory_log import MemoryLog
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, entries, members


def start_follower(bench: RaftBench, letters: str = "abc") -> None:
    """Start only node b. The test sends it the messages of leader a."""
    bench.start("b", members(letters))


def start_candidate(bench: RaftBench, letters: str = "abcde") -> int:
    """Start node a, make it campaign, and return its term."""
    bench.start("a", members(letters))
    for other in letters[1:]:
        bench.nodes["a"].set_connected(other, connected=True)
    bench.nodes["a"].core.campaign()
    return bench.run_iteration("a").core.term


def test_row_7_duplicate_vote_counts_once() -> None:
    bench = RaftBench()
    term = start_candidate(bench)
    for _ in range(3):
        bench.receive("a", "b", ["vote", term])
    assert not bench.nodes["a"].leading
    bench.receive("a", "c", ["vote", term])
    assert bench.nodes["a"].leading


def test_row_7_vote_of_a_non_member_is_ignored() -> None:
    bench = RaftBench()
    term = start_candidate(bench, "abc")
    for non_member in "def":
        bench.receive("a", non_member, ["vote", term])
    assert not bench.nodes["a"].leading


def test_row_8_single_voter_acknowledges_only_durable_entries() -> None:
    bench = RaftBench()
    node = bench.start("a", members("a"))
    crashed_logs: list[MemoryLog] = []
    write = bench.write("a", 1)
    write.add_done_callback(lambda _: crashed_logs.append(bench.logs["a"].crash()))
    bench.run(0.1)
    assert write.result(0) == Applied(1)
    assert crashed_logs[0].entries == node.log.entries
    assert (crashed_logs[0].term, crashed_logs[0].vote) == (1, "a")


class WatchedLog(MemoryLog):
    """A log that asserts that its commit index never exceeds the durable entries."""

    def set_commit(self, index: int) -> None:
        assert index <= self.synced_index
        super().set_commit(index)


def test_row_8_single_voter_commits_nothing_before_sync() -> None:
    """This includes the no-op in the tick in which it becomes leader."""
    bench = RaftBench()
    node = bench.start("a", members("a"), WatchedLog.create())
    for number in range(3):
        bench.write("a", number)
        bench.run(0.05)
    assert node.machine.revision == 3


def test_row_8_index_and_term_are_never_reused_after_a_crash() -> None:
    bench = RaftBench()
    bench.start("a", members("a"))
    seen: dict[tuple[int, int], bytes] = {}
    for number in range(5):
        bench.elect("a")
        bench.write("a", number)
        for _ in range(2):
            bench.clock.advance(0.01)
            bench.run_iteration("a")
        for data, index, term in bench.nodes["a"].log.entries:
            assert seen.setdefault((index, term), data) == data
        bench.restart("a")
    assert bench.nodes["a"].core.term == 5


def hello(member_id: str, boot_nonce: str) -> Hello:
    """Build the handshake message of a test node."""
    return Hello("shop", "c1", ((1, "r1"),), member_id, boot_nonce, "n", "n:1", "k", 0)


def test_row_9_wiped_node_returns_as_a_new_member() -> None:
    """It has a new member id, so its vote does not count."""
    bench = RaftBench()
    bench.start_cluster()
    bench.write("a", 1)
    bench.run(0.1, cut="c")
    bench.stop("a")
    bench.stop("b")
    bench.start("d", members(""))  # This is b's machine after the wipe.
    assert not bench.elect("c").leading


def test_row_9_duplicate_member_id_is_rejected() -> None:
    """A copied data directory would otherwise vote twice."""
    verdict = classify_peer(hello("m1", "boot-1"), hello("m1", "boot-2"))
    assert verdict.relation is Relation.REFUSED
    assert "data directory was copied" in verdict.reason


def test_row_9_rolled_back_node_does_not_vote_until_it_caught_up() -> None:
    """The node restarts with an older copy of its disk. The leader detects this and refills it."""
    bench = RaftBench()
    leader = bench.start_cluster()
    older = bench.logs["b"].crash()
    write = bench.write("a", 1)
    bench.run(0.3, cut="c")
    assert write.result(0) == Applied(1)
    node = bench.restart("b", older)
    bench.deliver(cut="c")
    assert not may_participate(node)
    last = leader.log.entries[-1][1]
    assert bench.receive("b", "c", ["pv", 9, 1, 2, 1]) == [["pva", node.core.term, 1, False]]
    assert bench.receive("b", "c", ["rv", 9, 1, 2]) == []
    bench.run(0.5, cut="c")
    assert node.log.entries[-1][1] >= last
    assert may_participate(node)


def test_row_10_forwarded_write_gets_its_own_outcome() -> None:
    """Its leader fails, and another entry takes its index."""
    bench = RaftBench()
    bench.start_cluster()
    mine = bench.write("b", 1)
    bench.run_iteration("b")
    bench.deliver(cut="a")  # The forwarded write is lost.
    bench.stop("a")
    bench.elect("c")
    other = bench.write("c", 2)
    bench.run(0.2)
    assert {mine.result(0), other.result(0)} == {Applied(1), Applied(2)}
    for number, future in ((1, mine), (2, other)):
        row = unpack(bench.nodes["b"].machine.get("jobs", f"job-{number}") or b"")
        assert Applied(row["revision"]) == future.result(0)


def test_row_10_repeated_write_is_applied_once() -> None:
    bench = RaftBench()
    bench.start_cluster()
    first = bench.write("b", 1)
    bench.run(0.2)
    again = bench.write("c", 1)
    bench.run(0.2)
    assert first.result(0) == again.result(0) == Applied(1)
    assert bench.nodes["a"].machine.revision == 1


def test_row_11_commit_index_beyond_the_log_is_clamped() -> None:
    bench = RaftBench()
    base = LogCheckpoint(1, 0, 3, 1, 1, None, 100, None)
    node = bench.start("b", members("abc"), MemoryLog(base, [(b"\x01", 1, 0), *entries(2, 3)]))
    assert node.core.commit_index == 3
    bench.receive("b", "a", append_entries(2, entries(4, 9, 2), previous=(3, 1), commit=3))
    assert node.core.applied_index == 3


def test_row_11_commit_index_starts_at_least_at_the_dump() -> None:
    bench = RaftBench()
    bench.start("a", members("a"))
    bench.elect("a")
    bench.write("a", 1)
    bench.run(0.05)
    dump = bench.write_dump("a")
    node = bench.restart("a")
    assert node.core.applied_index == dump.index
    assert node.core.commit_index >= dump.index


def test_row_12_dump_is_loaded_before_the_first_message() -> None:
    """Entries below the dump count as committed, not as missing."""
    bench = RaftBench()
    start_follower(bench)
    bench.receive("b", "a", append_entries(1, entries(2, 20), previous=(1, 0), commit=20))
    bench.write_dump("b")
    bench.restart("b")
    late = append_entries(1, entries(2, 5), previous=(1, 0), commit=5, seq=3)
    assert bench.receive("b", "a", late) == [["next", 1, 3, 21, True]]
    assert bench.nodes["b"].log.entries[-1][1] == 20


def test_row_13_response_of_an_earlier_term_is_ignored() -> None:
    """An old acknowledgement must not commit an entry of the new term (Raft paper, figure 8)."""
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.elect("b")
    bench.elect("a")
    assert leader.leading
    assert leader.core.term == 3
    write = bench.write("a", 1)
    bench.run_iteration("a")
    bench.sent.clear()
    last = leader.log.entries[-1][1]
    for sender in "bc":
        bench.receive("a", sender, ["next", 2, 1, last + 1, True])
    assert not write.done()
    bench.receive("a", "b", ["next", 3, leader.replication.seq, last + 1, True])
    assert write.result(0) == Applied(1)


def test_row_13_stale_leader_learns_the_new_term_and_steps_down() -> None:
    """It then forwards its pending writes."""
    bench = RaftBench()
    stale = bench.start_cluster()
    bench.elect("b", cut="a")
    assert bench.nodes["b"].leading
    write = bench.write("a", 1)
    bench.sent.clear()
    bench.run(0.3)
    assert not stale.leading
    assert write.result(0) == Applied(1)
    assert bench.nodes["b"].leading


def test_two_leaders_in_one_term_stop_the_node() -> None:
    """Raft rules this out, so continuing could corrupt data."""
    bench = RaftBench()
    start_follower(bench)
    bench.receive("b", "a", append_entries(4))
    with pytest.raises(NodeFault, match="two leaders in term 4"):
        bench.receive("b", "c", append_entries(4))
