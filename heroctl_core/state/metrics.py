"""Apply commands to the metric history, with one row per series, label set and six hours.

Storing blocks instead of single samples keeps the number of rows small. With six-hour blocks,
unlike two-hour blocks, the row overhead stays below one byte per sample. The samples of one command
are applied atomically.
"""

from __future__ import annotations

import math
import re
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final

from .. import limits
from ..base.codec import pack
from ..base.recorded_phrases import SERIES_LIMIT
from . import points
from .points import Sample
from .rows import (
    RuleViolation,
    StateRows,
    check_row_size_within_limit,
    decode_row,
    quote_field,
    require_labels,
)

BLOCK_MS: Final = 6 * 3600 * 1000
LABEL_BYTES: Final = 4096

_Block = tuple[str, dict[str, str], dict[int, float]]  # series, labels, new values by time

_SERIES: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_:.]{0,127}")
_BLOCK_DIGITS: Final = 9  # Block numbers are zero-padded so that keys sort by time.


def series_key(series: str, labels: dict[str, str]) -> str:
    """Return the key prefix of a series' blocks. `labels` must be in canonical order."""
    return f"{series}/{sha256(pack(labels)).hexdigest()[:32]}/"


def build_block_key(series_key: str, time_ms: int) -> str:
    """Return the key of the block that contains `time_ms`."""
    return f"{series_key}{time_ms // BLOCK_MS:0{_BLOCK_DIGITS}}"


def block_start_ms(key: str) -> int:
    """Return the start time of the block with the given key."""
    return int(key.rpartition("/")[2]) * BLOCK_MS


def series_key_of_block(key: str) -> str:
    """Return the series prefix of a block key."""
    return key[:-_BLOCK_DIGITS]


def append_metrics(rows: StateRows, body: list[Any]) -> None:
    """Append samples. The body is [[[series, labels, [[time_ms, value], ...]], ...]].

    This is a hot path: every node applies it once a minute for up to a thousand series.
    """
    (samples,) = body
    if type(samples) is not list or not samples:
        raise RuleViolation("invalid", "samples must be a non-empty list")
    blocks: dict[str, _Block] = {}
    for item in samples:
        _group_samples_by_block(rows, item, blocks)
    table = rows.tables["metrics"]
    existing = {key: table.get(key) for key in blocks}
    new_keys = [key for key, row in existing.items() if row is None]
    if new_keys:
        _check_series_count_within_limit(rows, new_keys)
    written = [(key, _build_block_row(rows, key, existing[key], *blocks[key])) for key in blocks]
    for key, row in written:
        if len(row) > limits.ROW_BYTES:
            check_row_size_within_limit("metrics", key, row)
    rows.check_row_limit(len(new_keys))
    for key, row in written:
        rows.put("metrics", key, row)
    for key in new_keys:
        _add_block_to_series_index(rows, key)


def expire_metrics(rows: StateRows, body: list[Any]) -> None:
    """Delete the blocks that end at or before a time. The body is [before_ms]."""
    (before_ms,) = body
    if type(before_ms) is not int or before_ms < 0:
        raise RuleViolation("invalid", "before_ms must be milliseconds since 1970")
    ended = [
        key
        for part in rows.tables["metrics"].parts
        for key in part
        if block_start_ms(key) + BLOCK_MS <= before_ms
    ]
    _delete_sample_blocks(rows, ended)


def delete_metrics(rows: StateRows, body: list[Any]) -> None:
    """Delete every series that has a given name and labels. The body is [series, labels]."""
    series, labels = body
    _check_series_name_valid(series)
    required_labels = require_labels("label", labels).items()
    keys = [
        key
        for prefix, blocks in rows.series_blocks.items()
        if prefix.startswith(f"{series}/")
        and required_labels <= _get_series_labels(rows, prefix).items()
        for key in blocks
    ]
    if not keys:
        qualifier = " with these labels" if labels else ""
        raise RuleViolation("not_found", f"metrics {series}{qualifier} does not exist")
    _delete_sample_blocks(rows, keys)


def _get_series_labels(rows: StateRows, prefix: str) -> dict[str, str]:
    """Return the labels of a metric series, from a cache because decoding them is slow."""
    labels = rows.series_labels.get(prefix)
    if labels is None:
        key = next(iter(rows.series_blocks[prefix]))
        row = rows.tables["metrics"].get(key) or b""
        labels = rows.series_labels[prefix] = decode_row("metrics", key, row)["labels"]
    return labels


def _delete_sample_blocks(rows: StateRows, keys: list[str]) -> None:
    for key in keys:
        rows.delete("metrics", key)
        blocks = rows.series_blocks[series_key_of_block(key)]
        del blocks[key]
        if not blocks:
            del rows.series_blocks[series_key_of_block(key)]
            rows.series_labels.pop(series_key_of_block(key), None)


def _add_block_to_series_index(rows: StateRows, key: str) -> None:
    rows.series_blocks.setdefault(series_key_of_block(key), {})[key] = None


def rebuild_series_blocks(rows: StateRows) -> None:
    """Rebuild the index of each series' blocks after a bulk load of rows."""
    rows.series_blocks = {}
    rows.series_labels = {}
    for part in rows.tables["metrics"].parts:
        for key in part:
            _add_block_to_series_index(rows, key)


def decode_block_samples(key: str, fields: dict[str, Any]) -> list[Sample]:
    """Decode the samples of a block, oldest first, or raise ValueError if it is inconsistent."""
    return list(zip(*decode_block_columns(key, fields), strict=True))


def decode_block_columns(key: str, fields: dict[str, Any]) -> tuple[list[int], list[float]]:
    """Decode the times and the values of a block, or raise ValueError if it is inconsistent."""
    rise = 0 if "rise" in fields else points.NO_RISE
    times, values = points.decode_columns(
        fields["points"], start_ms=block_start_ms(key), scale=fields["scale"], rise=rise
    )
    if len(times) != fields["count"]:
        raise ValueError(f"{len(times)} samples, but the block's count is {fields['count']}")
    return times, values


def _group_samples_by_block(rows: StateRows, item: object, blocks: dict[str, _Block]) -> None:
    if type(item) is not list or len(item) != 3:
        raise RuleViolation("invalid", "a sample is [series, labels, [[time_ms, value], ...]]")
    series, labels, values = item
    try:
        prefix, labels = _build_series_key_and_labels(series, tuple(labels.items()))
    except (AttributeError, TypeError):  # The name or labels cannot be used as a cache key.
        _check_series_name_valid(series)
        require_labels("label", labels)
        raise
    if type(values) is not list or not values:
        raise RuleViolation("invalid", f"series {series} must have values")
    for pair in values:
        time_ms, value = _validate_sample(rows, series, pair)
        key = build_block_key(prefix, time_ms)
        if (block := blocks.get(key)) is None:
            block = blocks[key] = series, labels, {}
        block[2][time_ms] = value


@lru_cache(2 * limits.METRIC_SERIES)  # The same series recur in every batch.
def _build_series_key_and_labels(
    series: str, pairs: tuple[tuple[str, str], ...]
) -> tuple[str, dict[str, str]]:
    """Validate a series, and return its key prefix and its labels in canonical order."""
    _check_series_name_valid(series)
    labels = require_labels("label", dict(pairs))
    size = len(pack(labels))
    if size > LABEL_BYTES:
        raise RuleViolation(
            "too_large", f"labels of {series}: {size} bytes, the limit is {LABEL_BYTES}"
        )
    return series_key(series, labels), labels


def _check_series_name_valid(series: object) -> None:
    if type(series) is not str or not _SERIES.fullmatch(series):
        quoted = quote_field(series)
        raise RuleViolation(
            "invalid", f"series {quoted} must be letters, digits, _ : . (up to 128)"
        )


def _validate_sample(rows: StateRows, series: str, pair: object) -> Sample:
    """Validate a sample and check that its time lies within the retention window.

    The window keeps a wrong clock from creating an unbounded number of blocks.
    """
    if type(pair) is not list or len(pair) != 2:
        raise RuleViolation("invalid", f"series {series}: a value is [time_ms, value]")
    time_ms, value = pair
    if type(time_ms) is not int or type(value) not in (int, float) or not math.isfinite(value):
        raise RuleViolation("invalid", f"series {series}: a value is [time_ms, finite number]")
    oldest = rows.time_ms - limits.METRIC_WINDOW_MS
    if time_ms // BLOCK_MS < oldest // BLOCK_MS or time_ms < 0:
        raise RuleViolation(
            "invalid", f"series {series}: time {time_ms} is before the window of 7 days"
        )
    if time_ms > rows.time_ms + BLOCK_MS:
        raise RuleViolation("invalid", f"series {series}: time {time_ms} is in the future")
    return time_ms, float(value) + 0.0  # -0.0 becomes 0.0


def _check_series_count_within_limit(rows: StateRows, new_blocks: list[str]) -> None:
    new = {series_key_of_block(key) for key in new_blocks} - rows.series_blocks.keys()
    count = len(rows.series_blocks) + len(new)
    if new and count > limits.METRIC_SERIES:
        raise RuleViolation("too_large", f"{count}{SERIES_LIMIT}{limits.METRIC_SERIES}")


def _build_block_row(
    rows: StateRows,
    key: str,
    existing_row: bytes | None,
    series: str,
    labels: dict[str, str],
    values: dict[int, float],
) -> bytes:
    """Encode a block with new samples merged in. A sample replaces one with the same time."""
    old = None if existing_row is None else decode_row("metrics", key, existing_row)
    # A block that a version 1 command created keeps its original encoding.
    expects_rise = rows.command_version >= 2 if old is None else "rise" in old
    start = 0 if expects_rise else points.NO_RISE
    new = [*values.items()] if len(values) == 1 else sorted(values.items())
    encoded, tail = _merge_samples_into_block(key, old, new, start)
    stamp = rows.add_metadata(old, {})
    fields = {  # These are listed in canonical order, because sorting takes as long as packing.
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


def _merge_samples_into_block(
    key: str, old_block: dict[str, Any] | None, new_samples: list[Sample], initial_rise: int
) -> tuple[bytes, points.BlockTail]:
    """Add metric samples to a block; return the encoded samples and the new encoder state.

    Samples are stored as differences from a predicted value. `initial_rise` is the predicted
    increase per sample with which encoding starts at the beginning of the block.
    """
    old_scale = 0 if old_block is None else old_block["scale"]
    scale = max([points.choose_decimal_scale(value, old_scale) for _, value in new_samples])
    if old_block is None:
        return points.encode_samples(
            points.build_empty_block_tail(block_start_ms(key), scale, initial_rise), new_samples
        )
    if scale <= old_scale and new_samples[0][0] > old_block["last_ms"]:
        last = old_block["last_ms"], old_block["step_ms"], old_block["last_units"]
        end = points.BlockTail(
            old_block["count"], *last, old_scale, old_block.get("rise", points.NO_RISE)
        )
        added, tail = points.encode_samples(end, new_samples)
        return old_block["points"] + added, tail
    # The samples need more decimal places or arrived late, so re-encode the block.
    merged = dict(decode_block_samples(key, old_block))
    merged.update(new_samples)
    tail = points.build_empty_block_tail(block_start_ms(key), max(scale, old_scale), initial_rise)
    return points.encode_samples(tail, sorted(merged.items()))
