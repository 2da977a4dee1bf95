"""Metric history: blocks, encoding, the retention window, limits and expiry."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack, unpack
from heroctl_core.state import metrics
from heroctl_core.state.commands import AppendMetrics, Command, DeleteMetrics, ExpireMetrics
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.metrics import BLOCK_MS, decode_block_samples
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.points import build_empty_block_tail, decode_columns, encode_samples
from heroctl_core.state.rows import decode_row

NOW_MS = 1_700_000_000_000 - 1_700_000_000_000 % BLOCK_MS + 1000  # One second into a block.


class Store:
    def __init__(self) -> None:
        self.machine = StateMachine()
        self.sent = 0

    def send(self, command: Command) -> Outcome:
        self.sent += 1
        envelope = Envelope(self.sent.to_bytes(16), NOW_MS, "operator", "test", command)
        return self.machine.apply(encode(envelope), Stamp(self.sent, NOW_MS))

    def append(self, *values: tuple[int, Any], series: str = "cpu", **labels: str) -> Outcome:
        pairs = [list(pair) for pair in values]
        return self.send(AppendMetrics([[series, labels, pairs]]))

    def samples(self) -> list[tuple[int, float]]:
        rows = self.machine.view().items("metrics")
        return sorted(pair for key, row in rows for pair in decode_block_samples(key, unpack(row)))


def gauge(source: random.Random, level: float, most: int) -> Iterator[float]:
    """Yield a random walk in steps of a tenth."""
    while True:
        level += source.randint(-most, most) / 10
        yield round(level, 1)


def counter(source: random.Random, most: int) -> Iterator[float]:
    """Yield a counter that occasionally resets, as after a process restart."""
    total = 0
    while True:
        total = 0 if source.random() < 1 / 5000 else total + source.randint(most // 2, most)
        yield total


@pytest.mark.slow
def test_week_of_samples_averages_under_two_bytes_each() -> None:
    """The samples are typical machine metrics, and the size includes the row overhead."""
    source = random.Random(7)
    kinds = {
        "cpu_percent": gauge(source, 400.0, 12),
        "temperature": gauge(source, 50.0, 1),
        "disk_used_gb": gauge(source, 900.0, 2),
        "processes": (float(source.randint(210, 220)) for _ in itertools.count()),
        "volumes": itertools.repeat(3.0),
        "orders_total": counter(source, 60),
        "requests_total": counter(source, 600),
    }
    first_ms = NOW_MS - limits.METRIC_WINDOW_MS
    minutes = 7 * 24 * 60
    sizes = {}
    for series, kind in kinds.items():
        store = Store()
        values = [(first_ms + i * 60_000, next(kind)) for i in range(minutes)]
        for at in range(0, minutes, 500):
            assert isinstance(
                store.append(*values[at : at + 500], series=series, node="n-1"), Applied
            )
        assert store.samples() == values
        rows = store.machine.view().items("metrics")
        sizes[series] = sum(len(key) + len(row) for key, row in rows) / minutes
    assert sum(sizes.values()) / len(sizes) < 2.0, sizes
    assert max(sizes.values()) < 3.0, sizes


def test_block_of_the_previous_release_keeps_its_encoding() -> None:
    """A log that both releases wrote must produce the same rows on every node."""
    store = Store()
    values = [(NOW_MS + i, float(i * i)) for i in range(9)]
    body = [[["cpu", {}, [list(pair) for pair in values[:3]]]]]
    store.machine.apply(pack([13, 1, b"o" * 16, NOW_MS, "", "", body]), Stamp(1, NOW_MS))
    store.append(*values[3:])
    (row,) = [unpack(row) for _, row in store.machine.view().items("metrics")]
    assert row["count"] == 9 and "rise" not in row
    assert store.samples() == values


def test_encoding_does_not_depend_on_batching() -> None:
    values = [(NOW_MS + i * 1000, 20.5 + i % 3) for i in range(50)]
    one = Store()
    all_at_once = Store()
    for pair in values:
        one.append(pair)
    all_at_once.append(*values)
    (left,) = [unpack(row) for _, row in one.machine.view().items("metrics")]
    (right,) = [unpack(row) for _, row in all_at_once.machine.view().items("metrics")]
    assert left["points"] == right["points"]
    assert (left["version"], right["version"]) == (50, 1)


def test_late_samples_are_sorted_in_and_overwrite_equal_times() -> None:
    store = Store()
    store.append((NOW_MS + 2000, 2), (NOW_MS + 3000, 3))
    store.append((NOW_MS + 1000, 1), (NOW_MS + 3000, 30))
    assert store.samples() == [(NOW_MS + 1000, 1.0), (NOW_MS + 2000, 2.0), (NOW_MS + 3000, 30.0)]


def test_repeating_the_last_time_overwrites_its_value() -> None:
    store = Store()
    store.append((NOW_MS, 1))
    store.append((NOW_MS, 2))
    assert store.samples() == [(NOW_MS, 2.0)]


def test_integer_block_accepts_arbitrary_floats_later() -> None:
    store = Store()
    values = [(NOW_MS, 3), (NOW_MS + 1, 3.25), (NOW_MS + 2, 1 / 3), (NOW_MS + 3, 1e300)]
    for pair in values:
        store.append(pair)
    assert store.samples() == [(time_ms, float(value)) for time_ms, value in values]


def test_block_ends_after_six_hours() -> None:
    store = Store()
    end_ms = NOW_MS - NOW_MS % BLOCK_MS
    store.append((end_ms - 1, 1), (end_ms, 2))
    assert store.machine.count("metrics") == 2
    assert store.samples() == [(end_ms - 1, 1.0), (end_ms, 2.0)]


def test_series_is_identified_by_its_labels_in_any_order() -> None:
    store = Store()
    store.append((NOW_MS, 1), a="1", b="2")
    store.append((NOW_MS + 1, 1), b="2", a="1")
    store.append((NOW_MS, 1), a="1")
    assert store.machine.count("metrics") == 2


def test_expiry_drops_only_blocks_that_have_ended() -> None:
    store = Store()
    end_ms = NOW_MS - NOW_MS % BLOCK_MS
    store.append((end_ms - 1, 1), (end_ms, 2))
    store.send(ExpireMetrics(end_ms - 1))
    assert store.machine.count("metrics") == 2
    store.send(ExpireMetrics(end_ms))
    assert store.samples() == [(end_ms, 2.0)]


@pytest.mark.parametrize("before_ms", [-1, None, True, 1.5])
def test_expiry_rejects_an_invalid_time(before_ms: Any) -> None:
    assert isinstance(Store().send(ExpireMetrics(before_ms)), Rejected)


def test_series_are_deleted_by_name_and_labels() -> None:
    store = Store()
    for series, node, disk in (("cpu", "a", "x"), ("cpu", "a", "y"), ("cpu", "b", "x")):
        store.append((NOW_MS - BLOCK_MS, 1), (NOW_MS, 2), series=series, node=node, disk=disk)
    store.append((NOW_MS, 7), series="cpu.user", node="a")
    assert store.send(DeleteMetrics("cpu", {"node": "c"})) == Rejected(
        "not_found", "metrics cpu with these labels does not exist", 4
    )
    assert isinstance(store.send(DeleteMetrics("cpu", {"node": "a", "disk": "y"})), Applied)
    assert store.machine.count("metrics") == 5
    assert isinstance(store.send(DeleteMetrics("cpu", {"disk": "x"})), Applied)
    assert store.samples() == [(NOW_MS, 7.0)]
    store.append((NOW_MS, 1), node="a")
    assert isinstance(store.send(DeleteMetrics("cpu", {})), Applied)
    gone = store.send(DeleteMetrics("cpu", {}))
    assert gone == Rejected("not_found", "metrics cpu does not exist", 8)
    assert store.samples() == [(NOW_MS, 7.0)]


def test_deletion_reads_one_row_per_series_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine is blocked while the deletion runs."""

    class UnscannableShards(list[Any]):
        def __iter__(self) -> Iterator[Any]:
            raise AssertionError("all rows were gone through")

    store = Store()
    read = []
    for node in "abc":
        store.append((NOW_MS - BLOCK_MS, 1), (NOW_MS, 2), node=node)
    table = store.machine._rows.tables["metrics"]
    table.parts = UnscannableShards(table.parts)
    monkeypatch.setattr(metrics, "decode_row", lambda *row: (read.append(row), decode_row(*row))[1])
    for _ in range(3):
        assert isinstance(store.send(DeleteMetrics("cpu", {"node": "d"})), Rejected)
        assert isinstance(store.send(DeleteMetrics("mem", {})), Rejected)
    assert isinstance(store.send(DeleteMetrics("cpu", {"node": "b"})), Applied)
    assert len(read) == 3 and store.machine.count("metrics") == 4


@pytest.mark.parametrize(
    ("series", "labels"), [("a b", {}), (3, {}), ("cpu", None), ("cpu", {"": "x"})]
)
def test_deletion_rejects_an_invalid_series_or_labels(series: Any, labels: Any) -> None:
    outcome = Store().send(DeleteMetrics(series, labels))
    assert isinstance(outcome, Rejected) and outcome.reason == "invalid"


def test_series_limit_rejects_only_new_series(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "METRIC_SERIES", 2)
    store = Store()
    store.append((NOW_MS, 1), series="a")
    store.append((NOW_MS - BLOCK_MS, 1), series="b")
    refused = store.append((NOW_MS, 1), series="c")
    assert refused == Rejected("too_large", "3 metric series, the limit is 2", 2)
    assert isinstance(store.append((NOW_MS + 1, 1), series="a"), Applied)
    store.send(ExpireMetrics(NOW_MS - NOW_MS % BLOCK_MS))
    assert isinstance(store.append((NOW_MS, 1), series="c"), Applied)
    assert isinstance(store.append((NOW_MS, 1), series="d"), Rejected)
    store.send(DeleteMetrics("a", {}))
    assert isinstance(store.append((NOW_MS, 1), series="d"), Applied)


@pytest.mark.parametrize(
    ("time_ms", "taken"),
    [
        (NOW_MS - 1000 - limits.METRIC_WINDOW_MS, True),  # This is in the window's first block.
        (NOW_MS - 1001 - limits.METRIC_WINDOW_MS, False),
        (NOW_MS + BLOCK_MS, True),
        (NOW_MS + BLOCK_MS + 1, False),
    ],
)
def test_samples_outside_the_window_are_rejected(time_ms: int, taken: bool) -> None:
    assert isinstance(Store().append((time_ms, 1)), Applied) == taken


@pytest.mark.parametrize(
    "samples",
    [
        None,
        [],
        [["cpu", {}]],
        [["cpu", {}, []]],
        [["cpu", {"a": 1}, [[NOW_MS, 1]]]],
        [["cpu load", {}, [[NOW_MS, 1]]]],
        [["", {}, [[NOW_MS, 1]]]],
        [["a/b", {}, [[NOW_MS, 1]]]],
        [["cpu", {}, [[NOW_MS]]]],
        [["cpu", {}, [[NOW_MS, True]]]],
        [["cpu", {}, [[NOW_MS, "1"]]]],
        [["cpu", {}, [[NOW_MS, float("inf")]]]],
        [["cpu", {}, [[float(NOW_MS), 1]]]],
        [["cpu", {"l": "x" * 5000}, [[NOW_MS, 1]]]],
    ],
)
def test_one_invalid_sample_rejects_the_whole_command(samples: Any) -> None:
    store = Store()
    good: list[Any] = ["good", {}, [[NOW_MS, 1]]]
    bad = [good, *samples] if samples else samples
    assert isinstance(store.send(AppendMetrics(bad)), Rejected)
    assert store.machine.count("metrics") == 0
    assert store.machine.revision == 0


def test_append_that_overflows_a_row_has_no_effect() -> None:
    store = Store()
    source = random.Random(7)
    store.append((NOW_MS, 1))
    noise = [(NOW_MS + 1 + i, source.random()) for i in range(limits.ROW_BYTES // 9 + 1)]
    outcome = store.append(*noise)
    assert isinstance(outcome, Rejected)
    assert outcome.reason == "too_large"
    assert f"the limit is {limits.ROW_BYTES}" in outcome.message
    assert store.samples() == [(NOW_MS, 1.0)]


def test_sample_encoding_matches_the_documented_bytes() -> None:
    """Old archives must stay readable."""
    encoded, tail = encode_samples(
        build_empty_block_tail(0, 1), [(0, 0.5), (10, 0.4), (20, 0.4), (25, 0.4), (30, 1 / 3)]
    )
    assert encoded.hex(" ") == "28 05 14 00 01 09 02 3f d5 55 55 55 55 55 55"
    times, values = decode_columns(encoded, start_ms=0, scale=1)
    assert (times[-1], values[-1]) == (30, 1 / 3)
    assert (tail.count, tail.last_ms, tail.step_ms, tail.last_units) == (5, 30, 5, 4)


def test_steady_increase_is_predicted_and_encodes_smaller() -> None:
    samples = [(i, float(value)) for i, value in enumerate([100, 108, 116, 124, 132, 140, 0, 8])]
    encoded, tail = encode_samples(build_empty_block_tail(0, rise=0), samples)
    assert encoded.hex(" ") == "a0 06 41 02 30 20 18 10 94 09 40"
    assert list(zip(*decode_columns(encoded, start_ms=0, scale=0, rise=0), strict=True)) == samples
    assert (tail.rise, tail.last) == (-1, 8.0)


@pytest.mark.parametrize(
    "points", [b"\x80", b"\x01", b"\x02\x00", b"\x01\x80", b"\x02\x7f\xf0" + bytes(6)]
)
def test_damaged_points_raise_value_error(points: bytes) -> None:
    with pytest.raises(ValueError, match="the block"):
        decode_columns(points, start_ms=0, scale=0)
