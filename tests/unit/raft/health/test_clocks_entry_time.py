"""Tests that a wrong clock has a bounded effect on the timestamps of log entries."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from heroctl_core import limits
from heroctl_core.raft.health.clocks import EntryClock, StateTime
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied, Outcome
from tests.harness.clock import ManualClock
from tests.harness.in_memory.raft_bench import RaftBench

HOUR_MS = 3600 * 1000
SLACK_MS = limits.LEADER_TIME_SLACK_MS


def test_clock_jump_moves_time_by_the_slack_then_at_double_speed() -> None:
    entries = EntryClock()
    entries.next_timestamp_ms(0, 0.0, 0)
    led_s = 10 * 3600
    before_ms = entries.next_timestamp_ms(led_s * 1000, led_s, 0)
    assert before_ms == led_s * 1000
    for tenth in range(1, 1000):
        true_ms = before_ms + tenth * 100
        time_ms = entries.next_timestamp_ms(true_ms + HOUR_MS, true_ms / 1000, entries.time_ms)
        assert -2 <= time_ms - true_ms - SLACK_MS <= tenth * 100


def test_time_catches_up_after_a_machine_suspend() -> None:
    """The monotonic clock stood still, so state time runs at double speed until it is level."""
    entries = EntryClock()
    entries.next_timestamp_ms(0, 0.0, 0)
    times = [entries.next_timestamp_ms(HOUR_MS + s * 1000, s, 0) - s * 1000 for s in range(1, 3600)]
    assert times == sorted(times)
    assert times[0] < SLACK_MS + 2000
    assert times[-1] == HOUR_MS


@pytest.mark.slow
def test_high_entry_rate_does_not_consume_the_slack() -> None:
    """Losing fractions of milliseconds would make time fall behind under load."""
    entries = EntryClock()
    for number in range(200_000):
        steady_s = number / 2600
        assert (
            entries.next_timestamp_ms(int(steady_s * 1000), steady_s, 0) >= int(steady_s * 1000) - 1
        )
    assert entries.slack_ms >= SLACK_MS - 2


def test_clock_set_back_slows_state_time_without_reversing_it() -> None:
    entries = EntryClock()
    assert entries.next_timestamp_ms(HOUR_MS, 0.0, 0) == HOUR_MS
    assert entries.next_timestamp_ms(5, 1.0, HOUR_MS) == HOUR_MS + 500
    assert entries.next_timestamp_ms(1005, 2.0, HOUR_MS + 500) == HOUR_MS + 1000
    assert entries.next_timestamp_ms(HOUR_MS + 1400, 3.0, HOUR_MS + 1000) == HOUR_MS + 1500
    assert entries.next_timestamp_ms(HOUR_MS + 2400, 4.0, HOUR_MS + 1500) == HOUR_MS + 2400


@pytest.mark.parametrize("entries_per_s", [1, 700, 5000])
def test_half_speed_is_independent_of_the_entry_rate(entries_per_s: int) -> None:
    entries = EntryClock()
    time_ms = entries.next_timestamp_ms(HOUR_MS, 0.0, 0)
    for number in range(1, 10 * entries_per_s + 1):
        time_ms = entries.next_timestamp_ms(0, number / entries_per_s, time_ms)
    assert HOUR_MS + 4998 <= time_ms <= HOUR_MS + 5000


def request(bench: RaftBench, letter: str, number: int) -> Future[Outcome]:
    """Propose a write that is stamped with the node's own view of the time."""
    node = bench.nodes[letter]
    request_id = number.to_bytes(16)
    put = PutJob(f"job-{number % 7}", b"\x80", {})
    envelope = Envelope(request_id, node.time_ms(), "bench", "bench", put)
    return node.propose(encode(envelope), request_id)


def test_writes_continue_while_state_time_is_ahead_of_all_clocks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """If time stood still, evicting old request ids would expire every new request."""
    monkeypatch.setattr(limits, "REQUEST_IDS", 20)
    bench = RaftBench()
    bench.clock.set_time_ms(bench.clock.time_ms() + HOUR_MS)
    bench.start_cluster(leader="b")
    request(bench, "b", 1)
    bench.run(0.05)
    bench.clock.set_time_ms(bench.clock.time_ms() - HOUR_MS)
    bench.elect("a")
    assert bench.nodes["a"].machine.time_ms > bench.clock.time_ms() + HOUR_MS - 1000
    for number in range(2, 100):
        future = request(bench, "abc"[number % 3], number)
        bench.run(0.05)
        assert isinstance(future.result(0), Applied), number


class _AheadBy:
    """The bench's clock with an offset in wall time."""

    def __init__(self, clock: ManualClock, ahead_ms: int) -> None:
        self._clock = clock
        self._ahead_ms = ahead_ms

    def monotonic_s(self) -> float:
        return self._clock.monotonic_s()

    def time_ms(self) -> int:
        return self._clock.time_ms() + self._ahead_ms


@pytest.mark.slow
@pytest.mark.parametrize("ahead_ms", [24 * HOUR_MS, -24 * HOUR_MS])
def test_one_wrong_clock_expires_no_requests(
    monkeypatch: pytest.MonkeyPatch, ahead_ms: int
) -> None:
    """A node stamps requests with the state time instead of its own clock."""
    monkeypatch.setattr(limits, "REQUEST_IDS", 20)
    bench = RaftBench()
    bench.start_cluster()
    bench.nodes["c"].clock = _AheadBy(bench.clock, ahead_ms)
    for number in range(1, 100):
        future = request(bench, "abc"[number % 3], number)
        bench.run(0.15)
        assert isinstance(future.result(0), Applied), number
    node_time_ms = bench.nodes["c"].time_ms()
    assert abs(node_time_ms - bench.clock.time_ms()) < 1000


def test_node_without_a_leader_falls_back_to_its_clock() -> None:
    bench = RaftBench()
    bench.start_cluster()
    node = bench.nodes["c"]
    assert node.time_ms() == bench.clock.time_ms()
    request(bench, "a", 1)
    bench.run(0.15)
    bench.clock.set_time_ms(bench.clock.time_ms() + HOUR_MS)
    assert node.time_ms() < bench.clock.time_ms() - HOUR_MS + 1000
    bench.run(11)
    bench.run(1.5, cut="c")
    assert node.time_ms() == bench.clock.time_ms()


def test_state_time_advances_between_entries_of_one_term() -> None:
    known = StateTime()
    assert known.now_ms(1, 0.0) is None
    known.record_applied_entry(2, HOUR_MS, 100.0)
    assert known.now_ms(2, 100.0) == HOUR_MS
    assert known.now_ms(2, 160.5) == HOUR_MS + 60_500
    assert known.now_ms(3, 160.5) is None


def test_first_leader_uses_its_clock_and_later_ones_are_bounded() -> None:
    bench = RaftBench()
    bench.clock.set_time_ms(bench.clock.time_ms() + HOUR_MS)
    bench.start_cluster()
    times = []
    for number in range(1, 40):
        assert bench.write("a", number)
        bench.run(0.5)
        times.append(bench.nodes["a"].machine.time_ms)
        if number == 1:
            assert abs(times[0] - bench.clock.time_ms()) < 1000
            bench.clock.set_time_ms(bench.clock.time_ms() + HOUR_MS)
    assert 0 < times[-1] - times[0] - SLACK_MS < SLACK_MS
    began_ms = times[-1]
    began_s = bench.clock.monotonic_s()
    for number in range(40, 60):
        letter = "bc"[number % 2]
        bench.elect(letter)
        assert bench.write(letter, number)
        bench.run(0.05)
    led_ms = 1000 * (bench.clock.monotonic_s() - began_s)
    assert led_ms < bench.nodes["a"].machine.time_ms - began_ms < 2 * led_ms + 1000


def test_restarted_cluster_uses_the_wall_clock() -> None:
    """The logs do not show how long the nodes were down."""
    bench = RaftBench()
    bench.start_cluster()
    assert bench.write("a", 1)
    bench.run(0.5)
    for letter in "abc":
        bench.stop(letter)
    bench.clock.set_time_ms(bench.clock.time_ms() + 24 * HOUR_MS)
    for letter in "abc":
        bench.restart(letter)
    bench.elect("b")
    assert bench.write("b", 2)
    bench.run(0.05)
    assert abs(bench.nodes["b"].machine.time_ms - bench.clock.time_ms()) < 1000
