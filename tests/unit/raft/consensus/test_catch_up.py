"""A returning follower gets a new Raft snapshot if that is cheaper than the entries it missed."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.raft.consensus import catch_up
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.in_memory.raft_bench import RaftBench


def miss_writes(monkeypatch: pytest.MonkeyPatch, *, writes: int, rows: int) -> RaftBench:
    """Return a cluster whose stopped follower c has missed `writes` of 1 kB, all in the log."""
    monkeypatch.setattr(catch_up, "MISSED_BYTES_MIN", 20_000)
    bench = RaftBench()
    leader = bench.start_cluster()
    leader.compaction._kept_entries = 1000
    bench.stop("c")
    for number in range(writes):
        put = PutJob(f"job-{number % rows}", bytes(1000), {}, None)
        request_id = number.to_bytes(16)
        leader.propose(encode(Envelope(request_id, 1_700_000_000_000, "ci", "t", put)), request_id)
    bench.run(0.05)
    return bench


def has_caught_up(bench: RaftBench) -> bool:
    return bench.nodes["c"].machine.revision == bench.nodes["a"].machine.revision > 0


@pytest.mark.parametrize(
    ("writes", "rows", "gets_snapshot"), [(40, 2, True), (10, 2, False), (40, 40, False)]
)
def test_snapshot_replaces_only_many_writes_to_a_small_state(
    monkeypatch: pytest.MonkeyPatch, writes: int, rows: int, gets_snapshot: bool
) -> None:
    bench = miss_writes(monkeypatch, writes=writes, rows=rows)
    follower = bench.restart("c")
    bench.run(0.3)
    assert has_caught_up(bench) and (follower.log.dump is not None) == gets_snapshot
    bench.write("a", 100)
    bench.run(0.05)
    assert has_caught_up(bench)


def test_follower_learns_the_leader_before_the_first_chunk(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would drop the chunk, and the leader would send it again only after a timeout."""
    bench = miss_writes(monkeypatch, writes=10, rows=2)
    bench.nodes["a"].compaction._kept_entries = 0
    bench.write_dump("a")
    bench.sent.clear()
    bench.restart("c")
    bench.run_iteration("a")
    kinds = [sent.frame[0] for sent in bench.sent if (sent.source, sent.target) == ("a", "c")]
    assert "ae" in kinds[: kinds.index("inst")]


def test_follower_gets_the_entries_if_no_snapshot_is_written(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = miss_writes(monkeypatch, writes=40, rows=2)
    monkeypatch.setattr(bench.nodes["a"], "begin_dump", lambda: None)
    bench.restart("c")
    bench.run(0.3)
    assert has_caught_up(bench)


def test_follower_gets_the_entries_if_it_never_loads_the_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def ignore_chunk(*_: Any) -> int:
        return 0

    monkeypatch.setattr(catch_up, "SHORTCUT_TIMEOUT_S", 0.5)
    bench = miss_writes(monkeypatch, writes=40, rows=2)
    monkeypatch.setattr(bench.restart("c").receiver, "receive", ignore_chunk)
    monkeypatch.setattr(bench.nodes["a"].sender, "handle_ack", ignore_chunk)
    bench.run(0.3)
    assert not has_caught_up(bench)
    bench.run(0.5)
    assert has_caught_up(bench)


def test_snapshot_is_sent_as_soon_as_it_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the follower would wait for the next heartbeat."""
    bench = miss_writes(monkeypatch, writes=40, rows=2)
    bench.restart("c")
    while bench.run_iteration("a").log.dump is None:
        pass
    assert ("c", "inst") in [(sent.target, sent.frame[0]) for sent in bench.sent]
