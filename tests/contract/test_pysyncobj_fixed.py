"""Our engine keeps the entries, members and dumps that stock pysyncobj loses.

These scenarios cover the safety rows 0 to 6 of docs/internals/pysyncobj.md. Rows 7 to 13 are in
test_pysyncobj_fixed_votes.py, and tests/contract/test_pysyncobj_stock.py shows the defects.
"""

from __future__ import annotations

import pytest

from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.members.membership import Candidate
from heroctl_core.state.outcome import Applied
from tests.harness.in_memory.memory_log import MemoryLog
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, entries, members
from tests.harness.injectors.crash_disk import PowerCut


def start_follower(bench: RaftBench, letters: str = "abc") -> None:
    """Start only node b. The test sends it the messages of leader a."""
    bench.start("b", members(letters))


def test_row_0_matching_message_truncates_nothing() -> None:
    """A delayed duplicate of an AppendEntries is acknowledged only for its own entries."""
    bench = RaftBench()
    start_follower(bench)
    responses = bench.receive("b", "a", append_entries(1, entries(2, 10), previous=(1, 0), seq=1))
    assert responses == [["next", 1, 1, 11, True]]
    responses = bench.receive("b", "a", append_entries(1, entries(2, 2), previous=(1, 0), seq=2))
    assert responses == [["next", 1, 2, 3, True]]
    assert bench.nodes["b"].log.entries[-1][1] == 10


def test_row_0_acknowledged_write_survives_a_late_heartbeat() -> None:
    bench = RaftBench()
    bench.start_cluster()
    acknowledged = bench.write("a", 1)
    bench.run(0.1, cut="c")
    assert acknowledged.result(0) == Applied(1)
    bench.receive("b", "a", append_entries(1, previous=(1, 0)))
    bench.stop("a")
    assert not bench.elect("c").leading
    bench.elect("b")
    bench.run(0.2)
    assert all(node.machine.get("jobs", "job-1") for node in bench.nodes.values())


def test_row_1_only_one_membership_change_is_in_flight() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    for letter in "de":
        bench.start(letter, members(""))
    leader.candidates = {m: Candidate(f"node-{m}", f"{m}:1") for m in "de"}
    last = leader.log.entries[-1][1]
    bench.run(0.5, cut="bc")
    assert leader.log.entries[-1][1] == last + 1
    assert leader.configuration == members("abc", learners="d")
    assert leader.configuration.voters == {"a", "b", "c"}


def test_row_1_concurrent_changes_cannot_form_two_majorities() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    for letter in "de":
        bench.start(letter, members(""))
    leader.candidates = {m: Candidate(f"node-{m}", f"{m}:1") for m in "de"}
    lost = bench.write("a", 1)
    bench.run(0.1, cut="bc")
    bench.sent.clear()
    bench.elect("b", cut="ade")
    kept = bench.write("b", 2)
    bench.run(0.2, cut="ade")
    assert kept.result(0) == Applied(1)
    assert not lost.done()
    assert all(bench.nodes[m].machine.revision == 0 for m in "ade")
    bench.run(2.0)
    assert lost.result(0) == Applied(2)  # It was forwarded to the next leader.
    assert all(bench.nodes[m].machine.get("jobs", "job-2") for m in "abc")


def membership_entry(letters: str, index: int, term: int = 1) -> tuple[bytes, int, int]:
    return (b"\x02" + members(letters).encode(), index, term)


def test_row_2_restart_uses_the_latest_configuration_in_the_log() -> None:
    """This includes an uncommitted configuration."""
    bench = RaftBench()
    start_follower(bench)
    bench.receive("b", "a", append_entries(1, [membership_entry("abcd", 2)], previous=(1, 0)))
    assert bench.restart("b").configuration == members("abcd")


def test_row_2_applying_an_old_change_does_not_reactivate_it() -> None:
    bench = RaftBench()
    start_follower(bench, "abcde")
    log = [
        membership_entry("abce", 2),
        membership_entry("abc", 3),
        membership_entry("abcd", 4),
        membership_entry("abcde", 5),
    ]
    bench.receive("b", "a", append_entries(1, log, previous=(1, 0)))
    bench.receive("b", "a", append_entries(1, previous=(5, 1), commit=3))
    node = bench.nodes["b"]
    assert (node.core.applied_index, node.configuration) == (3, members("abcde"))


def test_row_2_truncated_membership_change_is_undone() -> None:
    bench = RaftBench()
    start_follower(bench)
    bench.receive("b", "a", append_entries(1, [membership_entry("abcd", 2)], previous=(1, 0)))
    bench.receive("b", "c", append_entries(2, entries(2, 2, 2), previous=(1, 0)))
    assert bench.nodes["b"].configuration == members("abc")


def test_row_2_dump_has_the_configuration_at_its_own_index() -> None:
    bench = RaftBench()
    start_follower(bench)
    log = [*entries(2, 2), membership_entry("abcd", 3)]
    bench.receive("b", "a", append_entries(1, log, previous=(1, 0), commit=2))
    dump = bench.write_dump("b")
    assert dump.index == 2
    assert bench.disks["b"].stored[dump.name].configuration == members("abc")
    assert bench.restart("b").configuration == members("abcd")


def test_row_3_message_without_previous_index_commits_nothing() -> None:
    """A new leader's commit index does not apply to unverified entries of a former leader."""
    bench = RaftBench()
    start_follower(bench)
    bench.receive("b", "c", append_entries(1, entries(2, 50), previous=(1, 0)))
    responses = bench.receive("b", "a", append_entries(2, commit=50, seq=7))
    assert responses == [["next", 2, 7, 2, False]]
    assert bench.nodes["b"].core.commit_index == 1


class CutAtCompaction(MemoryLog):
    """A log that loses power after the dump is durable but before the log refers to it."""

    def compact(self, dump: DumpRef, keep_from: int) -> None:
        raise PowerCut


def test_row_4_crash_between_dump_and_compaction_keeps_every_entry() -> None:
    bench = RaftBench()
    bench.start("a", members("a"), CutAtCompaction.create())
    bench.elect("a")
    for number in range(5):
        bench.write("a", number)
        bench.run(0.05)
    before = bench.nodes["a"].machine.fingerprint("jobs")
    bench.nodes["a"].begin_dump()
    with pytest.raises(PowerCut):
        bench.run(1.0)
    assert bench.disks["a"].stored
    bench.stop("a")
    node = bench.start("a", members("a"), bench.logs["a"])
    bench.elect("a")
    assert node.log.dump is None
    assert (node.machine.revision, node.machine.fingerprint("jobs")) == (5, before)


def test_row_4_restart_from_a_dump_applies_later_entries_once() -> None:
    bench = RaftBench()
    bench.start("a", members("a"))
    bench.elect("a")
    bench.write("a", 1)
    bench.run(0.05)
    bench.write_dump("a")
    bench.write("a", 2)
    bench.run(0.05)
    before = bench.nodes["a"].machine.fingerprint("jobs")
    node = bench.restart("a")
    bench.elect("a")
    assert (node.machine.revision, node.machine.fingerprint("jobs")) == (2, before)


def leave_follower_behind_dump(bench: RaftBench) -> None:
    """Make node c miss entries that leader a has compacted into its dump."""
    bench.start_cluster()
    for number in range(3):
        bench.write("a", number)
        bench.run(0.05, cut="c")
    bench.write_dump("a")
    bench.sent.clear()


def test_row_5_snapshot_brings_a_follower_up_to_date() -> None:
    bench = RaftBench()
    leave_follower_behind_dump(bench)
    bench.run(3.0)
    node = bench.nodes["c"]
    assert node.log.dump == bench.nodes["a"].log.dump
    assert node.machine.fingerprint("jobs") == bench.nodes["a"].machine.fingerprint("jobs")


def test_row_5_older_snapshot_changes_nothing() -> None:
    bench = RaftBench()
    start_follower(bench)
    bench.receive("b", "a", append_entries(1, entries(2, 20), previous=(1, 0), commit=20))
    responses = bench.receive("b", "a", ["inst", 1, [7, 1, "00", "7-1.dump", 100], 0, bytes(100)])
    assert ["next", 1, 0, 21, True] in responses
    assert (bench.nodes["b"].log.entries[0][1], bench.nodes["b"].log.entries[-1][1]) == (1, 20)
    assert bench.nodes["b"].log.dump is None


def test_row_5_unusable_snapshot_is_not_acknowledged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The log is kept, and the leader's next attempt succeeds."""
    bench = RaftBench()
    leave_follower_behind_dump(bench)
    node = bench.nodes["c"]
    with monkeypatch.context() as patch:
        patch.setattr(node.compaction.dumps._rng, "random", lambda: 0.0)  # type: ignore[attr-defined]
        bench.run(0.4)
    assert node.compaction.failed_installs == 1
    assert node.log.dump is None
    dump = bench.nodes["a"].log.dump
    assert dump is not None
    assert bench.nodes["a"].core.match_index("c") < dump.index
    bench.run(5.0)
    assert node.log.dump == dump


def test_row_5_dump_longer_than_declared_disconnects_the_peer() -> None:
    bench = RaftBench()
    start_follower(bench)
    bench.receive("b", "a", append_entries(1))
    with pytest.raises(ConnectionError, match="longer than its declared size"):
        bench.receive("b", "a", ["inst", 1, [9, 1, "00", "9-1.dump", 10], 0, bytes(11)])


def test_row_5_own_older_dump_does_not_replace_an_installed_one() -> None:
    bench = RaftBench()
    leave_follower_behind_dump(bench)
    node = bench.nodes["c"]
    node.begin_dump()
    node.compaction.dumps._writing = (10**6, *node.compaction.dumps._writing[1:])  # type: ignore[attr-defined, index]
    bench.run(3.0)
    installed = node.log.dump
    assert installed == bench.nodes["a"].log.dump
    node.compaction.dumps._writing = (0, *node.compaction.dumps._writing[1:])  # type: ignore[attr-defined, index]
    bench.run(0.1)
    assert node.log.dump == installed


def test_row_6_log_is_compacted_only_after_the_dump_is_durable() -> None:
    bench = RaftBench()
    bench.start("a", members("a"))
    bench.elect("a")
    bench.write("a", 1)
    bench.run(0.05)
    node = bench.nodes["a"]
    node.begin_dump()
    assert node.compaction.dumps.is_writing
    assert node.log.dump is None
    assert node.log.entries[0][1] == 1
    dump = bench.write_dump("a")
    assert node.log.entries[0][1] == dump.index
