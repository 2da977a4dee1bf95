"""Argument types for the scenarios of scripts/faults."""

from __future__ import annotations

from argparse import ArgumentTypeError


def parse_count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise ArgumentTypeError("must be a whole number of at least 1")
    return int(text)
