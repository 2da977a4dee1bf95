"""A short, seeded run of the parser fuzzer."""

from __future__ import annotations

import pytest

from tests.harness.fuzzers.fuzz_parsers import run_round


@pytest.mark.slow
def test_parsers_survive_damaged_input() -> None:
    counts = run_round(1, examples=5)
    assert counts["status 2xx"] > 40 and counts["status 4xx"] > 40
