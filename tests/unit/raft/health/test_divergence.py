"""Tests that only a node whose state differs from the majority's stops itself."""

from __future__ import annotations

import pytest

from heroctl_core.errors import NodeFault
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.health import divergence
from heroctl_core.raft.log.entries import CHECK
from heroctl_core.state.commands import DeleteJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied
from tests.harness.in_memory.raft_bench import RaftBench, members

SOON_S = 1.0


@pytest.fixture(autouse=True)
def check_every_second(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(divergence, "CHECK_INTERVAL_S", SOON_S)


class FaultRecordingBench(RaftBench):
    """A bench that silences a node that stops itself and records the reason in `faults`."""

    def __init__(self, letters: str = "abc") -> None:
        super().__init__()
        self.faults: dict[str, NodeFault] = {}
        self.start_cluster(letters)
        for number in range(1, 6):
            self.write("a", number)
        self.run(0.2)

    def run_iteration(self, letter: str) -> RaftNode:
        if letter not in self.faults:
            try:
                return super().run_iteration(letter)
            except NodeFault as fault:
                self.faults[letter] = fault
        return self.nodes[letter]

    def leader(self) -> str:
        """Return the leader among the running nodes."""
        return next(m for m, n in self.nodes.items() if n.leading and m not in self.faults)

    def works(self, number: int) -> bool:
        """Return whether a write is applied."""
        written = self.write(self.leader(), number)
        self.run(0.3)
        return isinstance(written.result(0), Applied)


def corrupt_state(node: RaftNode) -> None:
    """Change the node's state, as a bug or faulty memory would."""
    table = node.machine._rows.tables["jobs"]
    table.put("job-3", b"another row")


def count_check_entries(node: RaftNode) -> int:
    return sum(data[0] == CHECK for data, _, _ in node.log.entries)


@pytest.mark.parametrize("wrong", ["a", "c"], ids=["the leader", "a follower"])
def test_diverged_node_stops_and_the_others_continue(wrong: str) -> None:
    bench = FaultRecordingBench()
    corrupt_state(bench.nodes[wrong])
    bench.run(2.0)
    assert list(bench.faults) == [wrong]
    message = bench.faults[wrong].message
    hint = bench.faults[wrong].hint
    assert "this node's state differs from the majority's at log index 4: jobs is " in message
    others = " and ".join(f"node-{m}" for m in "abc" if m != wrong)
    assert message.endswith(f" on {others}")
    assert "revision" not in message
    assert "an empty one" in str(hint)
    reported = {node.divergence.warning for m, node in bench.nodes.items() if m != wrong}
    assert reported == {f"node-{wrong} had a different state at log index 4"}
    bench.run(4.0)
    assert bench.works(9)


def test_equal_states_stop_no_node_and_checks_follow_writes() -> None:
    bench = FaultRecordingBench()
    bench.run(5.0)
    assert count_check_entries(bench.nodes["a"]) == 1
    for number in range(10, 15):
        assert bench.works(number)
        bench.run(1.0)
    assert count_check_entries(bench.nodes["a"]) > 4
    assert bench.faults == {}
    assert all(node.divergence.warning is None for node in bench.nodes.values())


def test_row_corrupted_in_memory_is_detected_on_its_next_write() -> None:
    """Fingerprints are running sums, and `apply` subtracts the bytes that it replaces."""
    bench = FaultRecordingBench()
    for part in bench.nodes["b"].machine._rows.tables["jobs"].parts:
        if "job-3" in part:
            part["job-3"] = part["job-3"].replace(b"job", b"jpb") + b"!"
    bench.run(2.0)
    assert bench.faults == {}
    request_id = bytes(15) + b"\x77"
    delete = Envelope(request_id, 1_700_000_000_000, "bench", "bench", DeleteJob("job-3", None))
    bench.nodes["a"].propose(encode(delete), request_id)
    bench.run(4.0)
    assert list(bench.faults) == ["b"]


def test_returning_node_is_compared_after_a_partition() -> None:
    bench = FaultRecordingBench()
    corrupt_state(bench.nodes["c"])
    bench.run(3.0, cut="c")
    assert bench.faults == {}
    assert bench.works(9)
    bench.run(3.0)
    assert list(bench.faults) == ["c"]


def test_learner_is_compared_with_the_voters() -> None:
    bench = FaultRecordingBench()
    bench.start("d", members(""))
    leader = bench.nodes["a"]
    leader.core.append(b"\x02" + members("abc", learners="d").encode())
    bench.run(0.2)
    corrupt_state(bench.nodes["d"])
    assert bench.works(9)
    bench.run(0.9)
    assert "d" in bench.faults and len(bench.faults) == 1


def test_learner_does_not_break_a_tie() -> None:
    bench = FaultRecordingBench("ab")
    bench.nodes["a"].core.append(b"\x02" + members("ab", learners="c").encode())
    bench.run(0.2)
    node = bench.nodes["b"]
    corrupt_state(node)
    bench.run(2.0)
    [report] = node.divergence._reports.values()
    assert node.receive("c", ["print", report[0], [list(each) for each in report[1]]]) is None
    bench.run(0.5)
    assert bench.faults == {}
    assert "the states of node-a and node-b differ" in str(node.divergence.warning)


def test_differing_revision_is_detected() -> None:
    """No fingerprint covers the revision."""
    bench = FaultRecordingBench()
    bench.nodes["c"].machine._rows.revision += 1
    bench.nodes["c"].machine._rows.publish()
    bench.run(2.0)
    assert list(bench.faults) == ["c"]
    assert "revision is 6 here, 5 on node-a and node-b" in bench.faults["c"].message


def test_fingerprints_are_sent_once_per_peer() -> None:
    """Sending them with every heartbeat would multiply its size."""
    bench = FaultRecordingBench()
    reported: list[str] = []
    node = bench.nodes["b"]
    send = node.send
    node.send = lambda target, frame: (reported.append(str(frame[0])), send(target, frame))[1]
    bench.run(3.0)
    assert reported.count("print") == 2


def test_tie_stops_no_node_and_all_warn() -> None:
    bench = FaultRecordingBench("ab")
    corrupt_state(bench.nodes["b"])
    bench.run(3.0)
    assert bench.faults == {}
    for node in bench.nodes.values():
        (warning,) = node.warnings
        assert "the states of node-a and node-b differ at log index 4, and no majority" in warning
    assert bench.works(9)


def test_single_voter_appends_no_check_entries() -> None:
    bench = FaultRecordingBench("a")
    bench.run(5.0)
    assert count_check_entries(bench.nodes["a"]) == 0


def test_reports_from_non_members_or_other_indexes_are_ignored() -> None:
    bench = FaultRecordingBench()
    bench.run(2.0)
    node = bench.nodes["c"]
    for sender in "xyz":
        assert node.receive(sender, ["print", 4, [["jobs", bytes(32)]]]) is None
    for sender in "ab":
        assert node.receive(sender, ["print", 3, [["jobs", bytes(32)]]]) is None
    bench.run(0.5)
    assert bench.faults == {}
    assert node.receive("a", ["print", 4, [["jobs", 5]]]) == "malformed print frame"
