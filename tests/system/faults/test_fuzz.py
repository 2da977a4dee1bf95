"""A seeded minute of the parser fuzzer, started as a developer would start it."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.harness.paths import ROOT

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_parsers_survive_a_minute_of_fuzzing() -> None:
    command = [
        sys.executable,
        "-m",
        "tests.harness.fuzzers.fuzz",
        "--parsers",
        "--seconds=60",
        "--seed=1",
    ]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    counts = json.loads(result.stdout)
    assert counts["status 2xx"] > 0 and counts["documents"] > 0
