"""Compact encoding of metric samples: about one byte per sample for a slowly changing value.

Each sample is a varint token. The lowest bit is set if the time step differs from the previous
step, in which case a zigzag varint with the difference follows. The next bit is set if the value
follows as eight raw bytes (big-endian float64). Otherwise the rest of the token is the zigzag
difference from the predicted value, in units of 10^-scale. A sample at the regular interval whose
value is within 16 units of the prediction thus takes one byte. (Gorilla's bit-level encoding is
smaller, but far slower in Python.)

The prediction is the previous value. While values only rise, as a counter's do, it is the previous
value plus a moving average of the increases, in which the newest increase has a weight of 1/4.

The encoding is append-only. The block's tail holds the state needed to encode the next sample.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

SCALE_MAX: Final = 6
_UNITS: Final = tuple(10**scale for scale in range(SCALE_MAX + 1))
_EXACT_MAX: Final = 2**53  # float64 represents every smaller integer exactly.
_IRREGULAR: Final = 1
_RAW: Final = 2
_FLOAT: Final = struct.Struct(">d")

# The value of `rise` after the first decrease, and in blocks written by the first release.
NO_RISE: Final = -1

Sample = tuple[int, float]


class BlockTail(NamedTuple):
    """The encoder state after the last metric sample of a block, needed to append more.

    It holds the time of the last sample and the interval before it in milliseconds, and the last
    value both as a scaled integer (`last_units`) and as a float (`last`).
    """

    count: int  # type: ignore[assignment]  # This shadows tuple.count.
    last_ms: int
    step_ms: int
    last_units: int
    scale: int
    rise: int = NO_RISE
    last: float = 0.0


def build_empty_block_tail(start_ms: int, scale: int = 0, rise: int = NO_RISE) -> BlockTail:
    """Return the encoder state for an empty block of metric samples starting at `start_ms`."""
    return BlockTail(0, start_ms, 0, 0, scale, rise)


def choose_decimal_scale(value: float, preferred: int = 0) -> int:
    """Return the number of decimal places with which to store `value`.

    Return `preferred` if it represents the value exactly. Otherwise return the smallest exact scale
    up to SCALE_MAX, or 0 if there is none.
    """
    if to_scaled_integer(value, preferred) is not None:
        return preferred
    return next((n for n in range(SCALE_MAX + 1) if to_scaled_integer(value, n) is not None), 0)


def to_scaled_integer(value: float, scale: int) -> int | None:
    """Return `value` as an exact integer multiple of 10^-scale, or None if it is not one."""
    unit = _UNITS[scale]
    scaled = value * unit
    if not -_EXACT_MAX < scaled < _EXACT_MAX:
        return None
    units = round(scaled)
    # Division of two exact numbers is correctly rounded, so every machine agrees.
    return units if units / unit == value else None


def encode_samples(tail: BlockTail, samples: Iterable[Sample]) -> tuple[bytes, BlockTail]:
    """Encode metric samples to append to a block; return the bytes and the new `tail`.

    `tail` is the encoder state at the end of the block. Sample times must increase, and must be
    later than those already in the block. Values must be finite.
    """
    out = bytearray()
    count = tail.count
    last_ms = tail.last_ms
    step_ms = tail.step_ms
    value = tail.last
    last_units = tail.last_units
    scale = tail.scale
    rise = tail.rise
    for time_ms, value in samples:
        step_change = time_ms - last_ms - step_ms
        units = to_scaled_integer(value, scale)
        if units is None:
            token = _RAW
        else:
            difference = units - last_units - rise if rise > 0 else units - last_units
            token = (difference << 1 if difference >= 0 else (-difference << 1) - 1) << 2  # zigzag
        if step_change:
            _write_varint(out, token | _IRREGULAR)
            _write_varint(out, _encode_zigzag(step_change))
        elif token < 0x80:  # the common case: one byte
            out.append(token)
        else:
            _write_varint(out, token)
        if units is None:
            out += _FLOAT.pack(value)
        else:
            if rise != NO_RISE and count:
                rise = _predict_next_increase(rise, units - last_units)
            last_units = units
        step_ms += step_change
        last_ms = time_ms
        count += 1
    return bytes(out), BlockTail(count, last_ms, step_ms, last_units, scale, rise, value)


def decode_columns(
    points: bytes, *, start_ms: int, scale: int, rise: int = NO_RISE
) -> tuple[list[int], list[float]]:
    """Decode the times and the values of a block. The keyword arguments must match its encoding.

    Raises:
        ValueError: The bytes are not output of `encode_samples`.
    """
    times: list[int] = []
    values: list[float] = []
    size = len(points)
    offset = 0
    last_ms = start_ms
    step_ms = 0
    last_units = 0
    unit = 10**scale
    try:
        while offset < size:
            token = points[offset]
            if token < 0x80:  # the common case: one byte
                offset += 1
            elif points[offset + 1] < 0x80:  # nearly all other cases: two bytes
                token = token & 0x7F | points[offset + 1] << 7
                offset += 2
            else:
                token, offset = _read_varint(points, offset)
            if token & _IRREGULAR:
                step_change, offset = _read_varint(points, offset)
                step_ms += _decode_zigzag(step_change)
            last_ms += step_ms
            if token & _RAW:
                value = float(_FLOAT.unpack_from(points, offset)[0])
                offset += _FLOAT.size
                if not math.isfinite(value):
                    raise ValueError("the block contains a value that is not finite")
            else:
                difference = (token >> 3) ^ -(token >> 2 & 1)  # zigzag
                if rise != NO_RISE:
                    difference += rise
                    rise = _predict_next_increase(rise, difference) if times else rise
                last_units += difference
                value = last_units / unit
            times.append(last_ms)
            values.append(value)
    except (IndexError, struct.error, OverflowError) as error:
        raise ValueError(f"the block ends in the middle of a sample at byte {offset}") from error
    return times, values


def decode_first_sample_time_ms(points: bytes, *, start_ms: int) -> int:
    """Return the time of the first sample of a non-empty block without decoding the rest."""
    token, offset = _read_varint(points, 0)
    return start_ms + (_decode_zigzag(_read_varint(points, offset)[0]) if token & _IRREGULAR else 0)


def _predict_next_increase(predicted_increase: int, observed_increase: int) -> int:
    """Update the moving average that predicts how much a metric's next sample will rise.

    Return NO_RISE, which ends the prediction, if the value has decreased.
    """
    return (
        predicted_increase + (observed_increase - predicted_increase + 2 >> 2)
        if observed_increase >= 0
        else NO_RISE
    )


def _encode_zigzag(number: int) -> int:
    return number << 1 if number >= 0 else (-number << 1) - 1


def _decode_zigzag(number: int) -> int:
    return -((number + 1) >> 1) if number & 1 else number >> 1


def _write_varint(out: bytearray, number: int) -> None:
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)


def _read_varint(points: bytes, offset: int) -> tuple[int, int]:
    number = shift = 0
    while points[offset] & 0x80:
        number |= (points[offset] & 0x7F) << shift
        shift += 7
        offset += 1
    return number | points[offset] << shift, offset + 1
