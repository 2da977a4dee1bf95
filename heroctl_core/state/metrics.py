"""The rules of metric history: one row for each series, set of labels and block of six hours.

Blocks instead of samples keep the number of rows small; six hours instead of two keep the row's
own fields below one byte a sample. Samples of one command are taken all or not at all.
"""

from __future__ import annotations

import math
import re
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final

from .. import limits
from ..base.codec import pack
from . import points
from .points import Sample
from .rows import Refused, Rows, check_size, checked_labels, decode_row, quote_field

BLOCK_MS: Final = 6 * 3600 * 1000
LABEL_BYTES: Final = 4096

_Block = tuple[str, dict[str, str], dict[int, float]]  # series, labels, new values by time

_SERIES: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_:.]{0,127}")
_BLOCK_DIGITS: Final = 9  # keys sort by time, as each block number has so many digits


def series_key(series: str, labels: dict[str, str]) -> str:
    """What the keys of all blocks of a series begin with; `labels` are in canonical order."""
    return f"{series}/{sha256(pack(labels)).hexdigest()[:32]}/"


def block_key(series_key: str, time_ms: int) -> str:
    """The key of the block that a time falls in."""
    return f"{series_key}{time_ms // BLOCK_MS:0{_BLOCK_DIGITS}}"


def block_start_ms(key: str) -> int:
    """The first millisecond of a block, from its key."""
    return int(key.rpartition("/")[2]) * BLOCK_MS


def series_of(key: str) -> str:
    """The part of a key that all blocks of the series share."""
    return key[:-_BLOCK_DIGITS]


def append_metrics(rows: Rows, body: list[Any]) -> None:
    """Adds samples: [[[series, labels, [[time_ms, value], ...]], ...]]. Every node waits for this,
    with a thousand series once a minute."""
    (samples,) = body
    if type(samples) is not list or not samples:
        raise Refused("invalid", "samples must be a list that is not empty")
    blocks: dict[str, _Block] = {}
    for item in samples:
        _sort_into_blocks(rows, item, blocks)
    table = rows.tables["metrics"]
    there = {key: table.get(key) for key in blocks}
    new = [key for key, row in there.items() if row is None]
    if new:
        _check_series(rows, new)
    written = [(key, _block_row(rows, key, there[key], *blocks[key])) for key in blocks]
    for key, row in written:
        if len(row) > limits.ROW_BYTES:
            check_size("metrics", key, row)
    rows.check_room(len(new))
    for key, row in written:
        rows.put("metrics", key, row)
    for key in new:
        _add_block(rows, key)


def expire_metrics(rows: Rows, body: list[Any]) -> None:
    """Drops the blocks that end at or before a time: [before_ms]."""
    (before_ms,) = body
    if type(before_ms) is not int or before_ms < 0:
        raise Refused("invalid", "before_ms must be milliseconds since 1970")
    ended = [
        key
        for part in rows.tables["metrics"].parts
        for key in part
        if block_start_ms(key) + BLOCK_MS <= before_ms
    ]
    _drop(rows, ended)


def delete_metrics(rows: Rows, body: list[Any]) -> None:
    """Drops every series of a name that has these labels: [series, labels]."""
    series, labels = body
    _check_series_name(series)
    wanted = checked_labels("label", labels).items()
    found = [
        key
        for one, blocks in rows.series_blocks.items()
        if one.startswith(f"{series}/") and wanted <= _labels_of(rows, one).items()
        for key in blocks
    ]
    if not found:
        told = " with these labels" if labels else ""
        raise Refused("not_found", f"metrics {series}{told} does not exist")
    _drop(rows, found)


def _labels_of(rows: Rows, one: str) -> dict[str, str]:
    """The labels of a series, which all of its blocks have: kept, because the engine waits."""
    labels = rows.series_labels.get(one)
    if labels is None:
        key = next(iter(rows.series_blocks[one]))
        row = rows.tables["metrics"].get(key) or b""
        labels = rows.series_labels[one] = decode_row("metrics", key, row)["labels"]
    return labels


def _drop(rows: Rows, keys: list[str]) -> None:
    for key in keys:
        rows.delete("metrics", key)
        blocks = rows.series_blocks[series_of(key)]
        del blocks[key]
        if not blocks:
            del rows.series_blocks[series_of(key)]
            rows.series_labels.pop(series_of(key), None)


def _add_block(rows: Rows, key: str) -> None:
    rows.series_blocks.setdefault(series_of(key), {})[key] = None


def rebuild_series_blocks(rows: Rows) -> None:
    """Finds the blocks of each series anew, after rows came from an archive or a dump."""
    rows.series_blocks, rows.series_labels = {}, {}
    for part in rows.tables["metrics"].parts:
        for key in part:
            _add_block(rows, key)


def samples_of(key: str, fields: dict[str, Any]) -> list[Sample]:
    """The samples in a decoded row, by time; ValueError if they do not fit its other fields."""
    rise = 0 if "rise" in fields else points.FALLS
    start_ms, scale = block_start_ms(key), fields["scale"]
    found = points.decode(fields["points"], start_ms=start_ms, scale=scale, rise=rise)
    if len(found) != fields["count"]:
        raise ValueError(f"{len(found)} samples, {fields['count']} were counted")
    return found


def _sort_into_blocks(rows: Rows, item: object, blocks: dict[str, _Block]) -> None:
    if type(item) is not list or len(item) != 3:
        raise Refused("invalid", "a sample is [series, labels, [[time_ms, value], ...]]")
    series, labels, values = item
    try:
        prefix, labels = _identified(series, tuple(labels.items()))
    except (AttributeError, TypeError):  # of these nothing can be looked up
        _check_series_name(series)
        checked_labels("label", labels)
        raise
    if type(values) is not list or not values:
        raise Refused("invalid", f"series {series} must have values")
    for pair in values:
        time_ms, value = _checked_sample(rows, series, pair)
        key = block_key(prefix, time_ms)
        if (block := blocks.get(key)) is None:
            block = blocks[key] = series, labels, {}
        block[2][time_ms] = value


@lru_cache(2 * limits.METRIC_SERIES)  # the same ones come again and again
def _identified(series: str, pairs: tuple[tuple[str, str], ...]) -> tuple[str, dict[str, str]]:
    """What the keys of a series begin with, and its labels in canonical order."""
    _check_series_name(series)
    labels = checked_labels("label", dict(pairs))
    size = len(pack(labels))
    if size > LABEL_BYTES:
        raise Refused("too_large", f"labels of {series}: {size} bytes, the limit is {LABEL_BYTES}")
    return series_key(series, labels), labels


def _check_series_name(series: object) -> None:
    if type(series) is not str or not _SERIES.fullmatch(series):
        shown = quote_field(series)
        raise Refused("invalid", f"series {shown} must be letters, digits, _ : . (up to 128)")


def _checked_sample(rows: Rows, series: str, pair: object) -> Sample:
    """One sample that the window has room for; so a wrong clock cannot make endless blocks."""
    if type(pair) is not list or len(pair) != 2:
        raise Refused("invalid", f"series {series}: a value is [time_ms, value]")
    time_ms, value = pair
    if type(time_ms) is not int or type(value) not in (int, float) or not math.isfinite(value):
        raise Refused("invalid", f"series {series}: a value is [time_ms, finite number]")
    oldest = rows.time_ms - limits.METRIC_WINDOW_MS
    if time_ms // BLOCK_MS < oldest // BLOCK_MS or time_ms < 0:
        raise Refused("invalid", f"series {series}: time {time_ms} is before the window of 7 days")
    if time_ms > rows.time_ms + BLOCK_MS:
        raise Refused("invalid", f"series {series}: time {time_ms} is in the future")
    return time_ms, float(value) + 0.0  # -0.0 becomes 0.0


def _check_series(rows: Rows, new_blocks: list[str]) -> None:
    new = {series_of(key) for key in new_blocks} - rows.series_blocks.keys()
    count = len(rows.series_blocks) + len(new)
    if new and count > limits.METRIC_SERIES:
        raise Refused("too_large", f"{count} metric series, the limit is {limits.METRIC_SERIES}")


def _block_row(
    rows: Rows,
    key: str,
    packed: bytes | None,
    series: str,
    labels: dict[str, str],
    values: dict[int, float],
) -> bytes:
    """The block with the new values in it; a time that it has already takes the new value."""
    old = None if packed is None else decode_row("metrics", key, packed)
    # A block that a command of version 1 began goes on as it began.
    expects_rise = rows.rules >= 2 if old is None else "rise" in old
    start = 0 if expects_rise else points.FALLS
    new = [*values.items()] if len(values) == 1 else sorted(values.items())
    encoded, tail = _with_values(key, old, new, start)
    stamp = rows.stamp(old, {})
    fields = {  # in canonical order: to sort them takes as long as to pack them
        "count": tail.count,
        "created_ms": stamp["created_ms"],
        "created_revision": stamp["created_revision"],
        "labels": labels,
        "last": tail.last,
        "last_ms": tail.last_ms,
        "last_units": tail.last_units,
        "modified_ms": stamp["modified_ms"],
        "points": encoded,
        "revision": stamp["revision"],
        "rise": tail.rise,
        "scale": tail.scale,
        "series": series,
        "step_ms": tail.step_ms,
        "version": stamp["version"],
    }
    if not expects_rise:
        del fields["last"], fields["rise"]
    return pack(fields)


def _with_values(
    key: str, old: dict[str, Any] | None, new: list[Sample], rise: int
) -> tuple[bytes, points.Tail]:
    """All bytes of a block, and its tail; `rise` is what it began with."""
    known = 0 if old is None else old["scale"]
    scale = max([points.scale_of(value, known) for _, value in new])
    if old is None:
        return points.append(points.empty_tail(block_start_ms(key), scale, rise), new)
    if scale <= known and new[0][0] > old["last_ms"]:
        last = old["last_ms"], old["step_ms"], old["last_units"]
        end = points.Tail(old["count"], *last, known, old.get("rise", points.FALLS))
        added, tail = points.append(end, new)
        return old["points"] + added, tail
    # More decimals, or samples that come late: write the block anew.
    merged = dict(samples_of(key, old))
    merged.update(new)
    tail = points.empty_tail(block_start_ms(key), max(scale, known), rise)
    return points.append(tail, sorted(merged.items()))
