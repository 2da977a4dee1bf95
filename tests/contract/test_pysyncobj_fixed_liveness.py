"""Our engine stays live and safe where stock pysyncobj stalls or trusts the network.

These scenarios cover rows 21 to 30 of docs/internals/pysyncobj.md.
test_pysyncobj_stock_liveness.py shows the defects.
"""

from __future__ import annotations

import pickle
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.base import codec
from heroctl_core.errors import OutcomeUnknown
from heroctl_core.raft.members.membership import Candidate
from heroctl_core.state.outcome import Applied, Outcome, Stamp
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, entries, job, members


def test_row_21_learner_is_promoted_despite_reconnects() -> None:
    bench = RaftBench()
    leader = bench.start_cluster("ab")
    bench.start("d", members(""))
    leader.candidates = {"d": Candidate("node-d", "d:1")}
    bench.run(0.3)
    leader.set_connected("d", connected=False)
    bench.run(0.3)
    leader.set_connected("d", connected=True)
    bench.run(2.0)
    assert leader.configuration == members("abd")
    written = bench.write("a", 1)
    bench.run(0.2, cut="b")
    assert written.result(0) == Applied(1)  # The majority includes d.


def test_row_22_removed_node_cannot_depose_the_leader() -> None:
    """It keeps campaigning, but nodes that are in contact with a leader reject it."""
    bench = RaftBench()
    leader = bench.start_cluster()
    leader.core.append(b"\x02" + members("ab").encode())
    bench.run(3.0, cut="c")
    bench.run(5.0)
    assert leader.configuration == members("ab")
    assert (leader.leading, leader.core.term) == (True, 1)


def test_row_23_unknown_candidate_can_get_a_vote() -> None:
    """The candidate's configuration decides who votes (Ongaro's thesis, section 4.1)."""
    bench = RaftBench()
    bench.start("b", members("abc"))
    bench.receive("b", "a", append_entries(1, entries(2, 5), previous=(1, 0)))
    assert bench.receive("b", "d", ["rv", 2, 1, 4]) == []
    assert bench.receive("b", "d", ["rv", 2, 1, 6]) == [["vote", 2]]


def test_row_25_pending_write_ends_when_a_snapshot_covers_it() -> None:
    """Its outcome is unknown on this node, and a retry with the same request id returns it."""
    bench = RaftBench()
    bench.start_cluster()
    waiting = bench.write("a", 1)
    bench.run_iteration("a")
    bench.sent.clear()
    bench.elect("b", cut="a")
    bench.write("b", 2)
    bench.run(0.2, cut="a")
    bench.write_dump("b")
    bench.run(3.0)
    assert bench.nodes["a"].log.dump is not None
    assert all(bench.nodes["a"].machine.get("jobs", f"job-{n}") for n in (1, 2))
    assert isinstance(waiting.exception(0), OutcomeUnknown)
    again = bench.write("a", 1)
    bench.run(0.2)
    assert again.result(0) == Applied(2)


def test_row_26_backlog_is_applied_in_slices() -> None:
    """Each iteration applies for about 5 ms, so that heartbeats and votes continue."""
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    commands = [[b"\x00" + _entry(n), n, 1] for n in range(2, 1002)]
    bench.receive("b", "a", append_entries(1, commands, previous=(1, 0)))
    apply = node.machine.apply
    longest_s = 0.0

    def apply_slowly(command: bytes, stamp: Stamp) -> Outcome:
        bench.clock.advance(0.001)
        return apply(command, stamp)

    node.machine.apply = apply_slowly  # type: ignore[method-assign]
    bench.receive("b", "a", append_entries(1, previous=(1001, 1), commit=1001))
    while node.core.applied_index < 1001:
        before_s = bench.clock.monotonic_s()
        node.run_iteration()
        longest_s = max(longest_s, bench.clock.monotonic_s() - before_s)
    assert 0.005 <= longest_s <= 0.007


def _entry(number: int) -> bytes:
    return codec.pack([1_700_000_000_000, [job(number)[0]]])


def test_row_28_responses_of_an_earlier_term_do_not_keep_a_leader() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    leader = bench.elect("b")
    assert (leader.leading, leader.core.term) == (True, 2)
    for _ in range(12):
        leader.receive("a", ["next", 1, 1, 2, True])
        leader.receive("c", ["next", 1, 1, 2, True])
        bench.run(0.1, cut="ac")
    assert not leader.leading


class Touch:
    """An object that creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[Any, ...]:
        return Path.touch, (self.path,)


@pytest.mark.parametrize("kind", [1, 2, 3])
def test_row_30_nothing_from_the_network_is_unpickled(kind: int, tmp_path: Path) -> None:
    """A pickle is treated as data or disconnects its sender, including when the log is replayed."""
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    marker = tmp_path / "made by the sender"
    content = bytes([kind]) + pickle.dumps(["add", "d", Touch(marker)])
    frame = append_entries(1, [(content, 2, 1)], previous=(1, 0), commit=2)
    if kind == 1:
        bench.receive("b", "a", frame)
        bench.restart("b")
    else:
        with pytest.raises(ConnectionError, match="entry 2"):
            bench.receive("b", "a", frame)
        assert node.log.entries[-1][1] == 1
    assert not marker.exists()
