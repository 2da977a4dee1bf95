"""Draw facts from a listing of the bucket and from a log, without using HeroCtl's code."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import datetime
from pathlib import PurePosixPath
from typing import Final

_KINDS: Final = {
    ".gz": "snapshots",
    ".piece": "change segments",
    ".claim": "claims",
    ".alive": "signs of life",
}
_SNAPSHOT_TIME: Final = re.compile(r"-(\d{8}T\d{6}Z)-.*\.tar\.gz$")
_WARNING: Final = re.compile(r"(?m)^\S+ \S+ (?:WARNING|ERROR|CRITICAL) (.*)$")
_WORD_WITH_DIGIT: Final = re.compile(r"[\w.:/+-]*\d[\w/+-]*")


def count_objects(keys: Iterable[str]) -> Counter[str]:
    """Return the number of objects of each kind."""
    return Counter(_KINDS.get(PurePosixPath(key).suffix, "other objects") for key in keys)


def measure_snapshot_age_s(upload_times: Mapping[str, float], now_s: float) -> float:
    """Return the age of the newest snapshot, or infinity. A late upload does not make it newer."""
    times_s = [
        min(uploaded_s, datetime.fromisoformat(match[1]).timestamp())
        for key, uploaded_s in upload_times.items()
        if (match := _SNAPSHOT_TIME.search(key))
    ]
    return now_s - max(times_s, default=-math.inf)


def list_warnings(log: str) -> list[str]:
    """Return the logger and the message of each warning or error."""
    return _WARNING.findall(log)


def classify_warning(warning: str) -> str:
    """Return a warning without its numbers, times and ids, so that similar ones are equal."""
    return _WORD_WITH_DIGIT.sub("#", warning)
