"""Downsampling, compared with its definition on generated samples."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.services.metrics import AGGREGATES, downsample

samples = st.dictionaries(st.integers(0, 10_000), st.integers(-100, 100).map(float), max_size=40)


@given(samples, st.integers(1, 3000), st.sampled_from(sorted(AGGREGATES)))
def test_each_step_aggregates_exactly_its_samples(
    found: dict[int, float], step_ms: int, aggregate: str
) -> None:
    steps: dict[int, list[float]] = {}
    for time_ms, value in sorted(found.items()):
        steps.setdefault(time_ms - time_ms % step_ms, []).append(value)
    times = sorted(found)
    output = dict(downsample(times, [*map(found.__getitem__, times)], step_ms, aggregate))
    assert list(output) == list(steps)
    for start_ms, values in steps.items():
        meant = {
            "last": values[-1],
            "max": sorted(values)[-1],
            "mean": sum(values) / len(values),
            "min": sorted(values)[0],
        }
        assert output[start_ms] == meant[aggregate]


def test_mean_of_finite_samples_is_finite() -> None:
    """This holds even if their sum overflows a float, because JSON has no infinity."""
    assert list(downsample([0, 1], [1.5e308, 1.5e308], 10, "mean")) == [(0, 1.5e308)]
