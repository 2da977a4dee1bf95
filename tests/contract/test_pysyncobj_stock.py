"""The safety defects of stock pysyncobj, which justify our guard, log and overrides.

Each test demonstrates one defect, numbered as in docs/internals/pysyncobj.md. If a test fails
with a new version, read its row and decide whether the workaround can be removed. These tests do
not use our engine, which is covered by the other contract tests and by tests/simulation.
"""

from __future__ import annotations

from pathlib import Path

import pysyncobj.version
import pytest
from pysyncobj.config import FAIL_REASON
from pysyncobj.node import Node

from tests.harness.raft.stock_pysyncobj import (
    FIRST,
    NOOP,
    Bench,
    Disk,
    Stock,
    append_entries,
    command,
    dump_at,
    entries,
    led_cluster,
    membership,
    patch,
    read_dump,
    snapshot_parts,
    write_dump,
)


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    """Return a bench with its clock at zero."""
    created = Bench()
    patch(monkeypatch, created)
    return created


def test_pysyncobj_is_the_reviewed_version() -> None:
    """Another version must be reviewed before it is used."""
    assert pysyncobj.version.VERSION == "0.3.17"


def test_row_0_matching_message_truncates_acknowledged_entries(bench: Bench) -> None:
    follower = bench.start("B", "AC")
    follower.receive("A", append_entries(1, entries(2, 10), previous=(1, 0)))
    assert follower.answer()["next_node_idx"] == 11
    follower.receive("A", append_entries(1, entries(2, 2), previous=(1, 0)))
    assert follower.last[1] == 2


def test_row_0_committed_entry_is_lost(bench: Bench) -> None:
    """A client's write is acknowledged, but the next leader lacks the entry."""
    nodes = led_cluster(bench)
    nodes["A"].propose("paid")
    bench.run(nodes, cut="C")
    assert nodes["A"].outcomes == [FAIL_REASON.SUCCESS]
    nodes["B"].receive("A", append_entries(1, previous=(1, 0)))  # An old heartbeat arrives late.
    del nodes["A"]
    bench.campaign(nodes["C"])
    bench.run(nodes)
    assert nodes["C"].leads
    assert all(b"paid" not in content for content, _, _ in nodes["C"].log)


def test_row_1_concurrent_changes_form_two_majorities(bench: Bench) -> None:
    """An isolated leader adds two nodes and commits with them, while the rest elect a leader."""
    nodes = led_cluster(bench)
    for name in "DE":
        nodes[name] = bench.start(name, "ABC")
        nodes[name].stay_follower()
        nodes["A"].core.addNodeToCluster(Node(name))
    nodes["A"].connect("D", "E")
    bench.run(nodes, cut="BC")
    nodes["A"].propose("on A")
    bench.run(nodes, cut="BC")
    bench.campaign(nodes["B"])
    bench.run(nodes, cut="BC")
    nodes["B"].propose("on B")
    bench.run(nodes, cut="BC")
    assert nodes["A"].outcomes == nodes["B"].outcomes == [FAIL_REASON.SUCCESS]
    assert (nodes["A"].applied, nodes["B"].applied) == ([b"on A"], [b"on B"])


def test_row_2_restart_forgets_the_configuration_in_the_log(bench: Bench) -> None:
    log = [FIRST, (NOOP, 2, 1), (membership("add", "D"), 3, 1)]
    node = bench.start("B", "AC", Disk(log, term=1, commit=2))
    node.tick()
    assert node.others == {"A", "C"}


def test_row_2_catching_up_reactivates_old_configurations(bench: Bench) -> None:
    node = bench.start("B", "ACDE")
    changes = [("rem", "D"), ("rem", "E"), ("add", "D"), ("add", "E")]
    log = [(membership(*change), index, 1) for index, change in enumerate(changes, 2)]
    node.receive("A", append_entries(1, log, previous=(1, 0)))
    assert node.others == set("ACDE")
    node.receive("A", append_entries(1, previous=(5, 1), commit=3))
    node.tick()
    assert node.others == set("AC")


def test_row_2_dump_has_a_configuration_from_above_its_index(bench: Bench, tmp_path: Path) -> None:
    """The dump at index 2 lists a member that only the uncommitted entry 3 adds."""
    dump = tmp_path / "dump"
    leader = bench.leader("A", "BC", dump=dump)
    leader.receive("B", {"type": "next_node_idx", "reset": False} | acknowledgement(2))
    leader.tick()
    leader.core.addNodeToCluster(Node("D"))
    leader.core.forceLogCompaction()
    leader.tick()
    last, _, members = read_dump(str(dump))
    assert (leader.last[1], leader.commit, last[1]) == (3, 2, 2)
    assert {node.id for node in members} == set("ABCD")


def acknowledgement(index: int) -> dict[str, object]:
    """Return the response fields with which a follower acknowledges entries up to `index`."""
    return {"next_node_idx": index + 1, "success": True}


def test_row_3_message_without_previous_index_commits_stale_entries(bench: Bench) -> None:
    """While a leader writes its dump, its heartbeat commits the entries of a former leader."""
    follower = bench.start("B", "AC")
    follower.tick()
    follower.receive("C", append_entries(1, entries(2, 50), previous=(1, 0)))
    heartbeat = {"type": "append_entries", "term": 3, "commit_index": 20, "serialized": None}
    follower.receive("A", heartbeat)
    follower.tick()
    assert len(follower.applied) == 19
    assert all(content.endswith(b"of term 1") for content in follower.applied)


def start_dumped_follower(bench: Bench, dump: Path) -> Stock:
    """Start a follower that acknowledged entries 2 to 21 and has a dump at index 11."""
    follower = bench.start("B", "AC", dump=dump)
    follower.receive("A", append_entries(1, entries(2, 21), previous=(1, 0), commit=11))
    assert follower.answer()["next_node_idx"] == 22
    follower.core.forceLogCompaction()
    follower.tick()
    assert read_dump(str(dump))[0][1] == 11
    return follower


def test_row_4_crash_before_compaction_clears_the_log(bench: Bench, tmp_path: Path) -> None:
    """The dump is renamed but the log is not yet trimmed, and the restart loses ten entries."""
    follower = start_dumped_follower(bench, tmp_path / "dump")
    assert follower.last[1] == 21
    again = bench.start("B", "AC", follower.disk.copy(), dump=tmp_path / "dump")
    again.tick()
    assert [index for _, index, _ in again.log] == [10, 11]


def test_row_4_dump_deserialized_as_lists_clears_the_log(bench: Bench, tmp_path: Path) -> None:
    """Entries are compared as tuples, so a serializer without tuples loses the rest of the log."""
    follower = start_dumped_follower(bench, tmp_path / "dump")
    follower.tick()
    assert [index for _, index, _ in follower.log] == [*range(10, 22)]

    def read_lists(path: str) -> list[object]:
        last, before, members = read_dump(path)
        return (list(last), list(before), members)

    disk = follower.disk.copy()
    again = bench.start("B", "AC", disk, dump=tmp_path / "dump", deserializer=read_lists)
    again.tick()
    assert again.last[1] == 11


def test_row_5_older_snapshot_wipes_a_newer_log(bench: Bench, tmp_path: Path) -> None:
    follower = bench.start("B", "AC", dump=tmp_path / "dump")
    follower.receive("A", append_entries(1, entries(2, 100), previous=(1, 0), commit=100))
    follower.tick()
    assert len(follower.applied) == 99
    follower.receive("A", *snapshot_parts(1, dump_at(10, 1, "ABC"), commit=100))
    assert (follower.last[1], follower.core.raftLastApplied) == (10, 10)


def test_row_5_damaged_snapshot_is_acknowledged(bench: Bench, tmp_path: Path) -> None:
    """The acknowledgement even covers the entries of a former leader."""
    follower = bench.start("B", "AC", dump=tmp_path / "dump")
    follower.receive("C", append_entries(1, entries(2, 50), previous=(1, 0)))
    follower.take()
    follower.receive("A", *snapshot_parts(3, b"no dump at all", commit=20))
    response = follower.answer()
    assert (response["success"], response["next_node_idx"]) == (True, 51)
    assert follower.commit == 20


def test_row_5_snapshot_with_a_lost_chunk_replaces_the_good_dump(
    bench: Bench, tmp_path: Path
) -> None:
    """Chunks have no offset, so the gap is not detected."""
    dump = tmp_path / "dump"
    follower = bench.start("B", "AC", dump=dump)
    dump.write_bytes(dump_at(5, 1, "ABC"))
    header = {"type": "append_entries", "term": 1, "commit_index": 1}
    for part in ((b"first", True, False), (b"third", False, False), (b"", False, True)):
        follower.receive("A", header | {"serialized": part})
    assert dump.read_bytes() == b"firstthird"


def test_row_5_own_older_dump_overwrites_an_installed_one(bench: Bench, tmp_path: Path) -> None:
    dump = tmp_path / "dump"
    parts = snapshot_parts(1, dump_at(50, 1, "ABC"), commit=50)

    def write_during_install(path: str, content: object) -> None:
        follower.receive("A", *parts)
        write_dump(path, content)

    follower = bench.start("B", "AC", dump=dump, serializer=write_during_install)
    follower.receive("A", append_entries(1, entries(2, 21), previous=(1, 0), commit=11))
    follower.core.forceLogCompaction()
    follower.tick()
    assert follower.core.raftLastApplied == 50
    assert read_dump(str(dump))[0][1] == 11


def test_row_6_dump_is_renamed_before_it_is_complete(bench: Bench, tmp_path: Path) -> None:
    """A serializer that continues in the background destroys the good dump when it returns."""
    dump = tmp_path / "dump"
    written = []

    def write_partially(path: str, content: object) -> None:
        written.append(Path(path).write_bytes(b"half of it"))

    follower = bench.start("B", "AC", dump=dump, serializer=write_partially)
    follower.receive("A", append_entries(1, entries(2, 21), previous=(1, 0), commit=11))
    follower.tick()
    dump.write_bytes(b"the good dump")
    follower.core.forceLogCompaction()
    follower.tick()
    assert written
    assert dump.read_bytes() == b"half of it"


def test_row_7_duplicate_vote_counts_twice(bench: Bench) -> None:
    candidate = bench.start("A", "BCDE")
    bench.campaign(candidate)
    vote = {"type": "response_vote", "term": candidate.term}
    candidate.receive("B", vote)
    assert not candidate.leads
    candidate.receive("B", vote)
    assert candidate.leads


def test_row_7_vote_of_a_non_member_counts(bench: Bench) -> None:
    candidate = bench.start("A", "BC")
    bench.campaign(candidate)
    candidate.receive("X", {"type": "response_vote", "term": candidate.term})
    assert candidate.leads


def test_row_8_single_voter_commits_in_one_tick(bench: Bench) -> None:
    """Election, no-op and commit happen with no chance to sync the term or the entry."""
    node = bench.start("A")
    node.tick()
    before = node.disk.copy()
    bench.campaign(node)
    assert (before.term, before.entries) == (0, [FIRST])
    assert (node.term, node.commit, node.last) == (1, 2, (NOOP, 2, 1))


def test_row_8_index_and_term_are_reused_after_a_crash(bench: Bench) -> None:
    """A node that received the first command keeps it, although the leader now has another."""
    synced = Disk([FIRST])

    def boot(text: str) -> Stock:
        node = bench.start("A", "", synced.copy())
        node.core._SyncObj__onReadonlyNodeConnected(Node("L"))
        node.propose(text)
        bench.campaign(node)
        return node

    before = boot("one")
    after = boot("two")
    sent = [entry for m in before.take("L", "append_entries") for entry in m["entries"]]
    assert (command("one"), 3, 1) in sent
    assert after.log[2] == (command("two"), 3, 1)


def test_row_9_wiped_node_votes_again(bench: Bench) -> None:
    """It returns under its old id, and the new majority loses an acknowledged write."""
    nodes = led_cluster(bench)
    nodes["A"].propose("paid")
    bench.run(nodes, cut="C")
    assert nodes["A"].outcomes == [FAIL_REASON.SUCCESS]
    del nodes["A"]
    nodes["B"] = bench.start("B", "AC")  # It starts with an empty disk.
    nodes["B"].stay_follower()
    bench.campaign(nodes["C"])
    bench.run(nodes)
    assert nodes["C"].leads
    assert all(b"paid" not in content for content, _, _ in nodes["C"].log)


def test_row_10_another_entry_is_reported_as_success(bench: Bench) -> None:
    """Request numbers restart at 1 in each process, so a response to the previous one matches."""
    follower = bench.start("B", "AC")
    follower.receive("A", append_entries(1, previous=(1, 0)))
    follower.take()
    follower.propose("never arrives")
    follower.tick()
    assert follower.take(kind="apply_command")[0]["request_id"] == 1
    response = {"type": "apply_command_response", "request_id": 1, "log_idx": 2, "log_term": 1}
    follower.receive("A", response)
    foreign = [(command("foreign"), 2, 1)]
    follower.receive("A", append_entries(1, foreign, previous=(1, 0), commit=2))
    follower.tick()
    assert follower.applied == [b"foreign"]
    assert follower.outcomes == [FAIL_REASON.SUCCESS]


def test_row_11_commit_index_beyond_the_log_commits_new_entries(bench: Bench) -> None:
    """The stored commit index is trusted, so entries are committed before they are replicated."""
    log = [FIRST, (command("a"), 2, 1)]
    leader = bench.leader("A", "BC", Disk(log, term=1, commit=10))
    leader.propose("nowhere else")
    leader.tick()
    leader.tick()
    assert leader.outcomes == [FAIL_REASON.SUCCESS]
    assert leader.commit == 10 > leader.last[1]


def test_row_11_commit_index_starts_below_the_dump(bench: Bench, tmp_path: Path) -> None:
    dump = tmp_path / "dump"
    dump.write_bytes(dump_at(50, 2, "ABC"))
    before = (command("y"), 49, 2)
    last = (command("z"), 50, 2)
    node = bench.start("B", "AC", Disk([before, last], term=2), dump=dump)
    node.tick()
    assert (node.commit, node.core.raftLastApplied) == (1, 50)


def test_row_12_dump_is_not_loaded_before_the_first_tick(bench: Bench, tmp_path: Path) -> None:
    """Until then, a node with a dump at index 1000 votes for a candidate with an empty log."""
    dump = tmp_path / "dump"
    dump.write_bytes(dump_at(1000, 7, "ABC"))
    node = bench.start("A", "BC", dump=dump)
    request = {"type": "request_vote", "term": 8, "last_log_term": 0, "last_log_index": 1}
    node.receive("B", request)
    assert node.take("B", "response_vote") == [{"type": "response_vote", "term": 8}]


def test_row_13_response_of_an_earlier_term_counts(bench: Bench) -> None:
    """Responses carry no term, so one from term 1 commits entries that only the leader has."""
    follower = bench.start("B", "AC")
    follower.receive("A", append_entries(1, entries(2, 6), previous=(1, 0)))
    late = follower.answer()
    assert "term" not in late
    log = [FIRST, (NOOP, 2, 1), *entries(3, 5, term=2)]
    # It leads term 3, with its no-op at index 6.
    leader = bench.leader("A", "BC", Disk(log, term=2))
    leader.receive("B", late)
    leader.tick()
    assert leader.term == 3
    assert leader.commit == 6


def test_row_13_stale_leader_gets_no_response(bench: Bench) -> None:
    """It therefore never learns of the new term."""
    follower = bench.start("B", "AC")
    follower.receive("C", append_entries(4, previous=(1, 0)))
    follower.take()
    follower.receive("A", append_entries(2, previous=(1, 0)))
    assert follower.take() == []
