"""Scale the number of examples of a property test with the Hypothesis profile."""

from __future__ import annotations

from hypothesis import settings


def scale_examples(count: int) -> int:
    """Return `count` in a full run, fewer with the profile "few", and more with "explore"."""
    return max(1, count * settings().max_examples // settings.get_profile("patient").max_examples)
