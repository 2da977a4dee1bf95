"""Run the independent parts of a report so that one failing part does not stop the others."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import TypeVar

from ..errors import HeroctlError

T = TypeVar("T")

log = logging.getLogger("heroctl.reports")


class Isolation:
    """A runner for the parts of a report that records each failure instead of raising it.

    The caller must show `failures` in the report, so that no failure goes unnoticed.
    """

    def __init__(self) -> None:
        self.failures: dict[str, str] = {}  # the cause, by the name of the part

    def run(self, part: str, compute: Callable[[], T], fallback: T) -> T:
        """Return the result of `compute`, or record its failure and return `fallback`."""
        try:
            return compute()
        except Exception as error:  # noqa: BLE001 – it is logged, and reported by the caller
            self.failures[part] = _describe_error(error)
            _log_failure_once(part, self.failures[part])
            return fallback


def _describe_error(error: Exception) -> str:
    """Describe an error. The message of an unexpected one is omitted: it may quote stored data."""
    if isinstance(error, HeroctlError):
        return error.message
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__} at {Path(frame.filename).name}:{frame.lineno}"


@lru_cache(maxsize=256)  # reports are repeated every few seconds
def _log_failure_once(part: str, cause: str) -> None:
    log.error("%s failed: %s", part, cause)
