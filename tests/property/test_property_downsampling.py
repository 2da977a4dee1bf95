"""Downsampling against what it means, over generated samples."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.catalogue.metrics import AGGREGATES, downsample

samples = st.dictionaries(st.integers(0, 10_000), st.integers(-100, 100).map(float), max_size=40)


@given(samples, st.integers(1, 3000), st.sampled_from(sorted(AGGREGATES)))
def test_each_step_tells_of_all_its_samples(
    found: dict[int, float], step_ms: int, aggregate: str
) -> None:
    """Each sample counts in the one step that it falls in; a step without samples is left out."""
    steps: dict[int, list[float]] = {}
    for time_ms, value in sorted(found.items()):
        steps.setdefault(time_ms - time_ms % step_ms, []).append(value)
    told = dict(downsample(sorted(found.items()), step_ms, aggregate))
    assert list(told) == list(steps)
    for start_ms, values in steps.items():
        meant = {
            "last": values[-1],
            "max": sorted(values)[-1],
            "mean": sum(values) / len(values),
            "min": sorted(values)[0],
        }
        assert told[start_ms] == meant[aggregate]


def test_the_mean_of_finite_samples_is_finite() -> None:
    """Also where their sum is beyond a float: JSON has no infinity."""
    assert list(downsample([(0, 1.5e308), (1, 1.5e308)], 10, "mean")) == [(0, 1.5e308)]
