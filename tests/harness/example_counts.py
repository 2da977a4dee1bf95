"""Scale the examples of property tests and exhaustive tests with the Hypothesis profile."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from hypothesis import settings

T = TypeVar("T")


def scale_examples(count: int) -> int:
    """Return `count` in a full run, fewer with the profile "few", and more with "explore"."""
    return max(1, count * settings().max_examples // settings.get_profile("patient").max_examples)


def sample_cases(cases: Sequence[T]) -> Sequence[T]:
    """Return all cases in a full run, and every seventh with the profile "few".

    An odd step reaches each bit position and each offset in aligned data.
    """
    return cases[::7] if scale_examples(7) < 7 else cases
