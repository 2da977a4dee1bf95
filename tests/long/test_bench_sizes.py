"""`scripts/bench sizes` runs and verifies every operation. Its figures are not judged here."""

from __future__ import annotations

import json
import os
import subprocess
import sys

from benchmarks.helpers import etcd
from tests.harness.paths import ROOT
from tests.harness.releases import LATEST

OPERATIONS = ("start", "follower", "snapshot", "test", "online", "offline")


def run_benchmark(*options: str) -> dict[str, dict[str, float]]:
    done = subprocess.run(
        [sys.executable, ROOT / "scripts/lib/bench.py", "sizes", "--json", *options],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout)["figures"])


def test_baseline_has_a_ratio_without_a_goal_for_each_figure() -> None:
    figures = run_benchmark("--rows", "large", "--mb", "5", "--baseline", LATEST, "--rounds", "1")
    keys = [f"{name}_{unit}" for name in OPERATIONS[2:] for unit in ("s", "mb")]
    for key in (*keys, "writes_p99_ms"):
        ours = figures[f"large_5_{key}"]["value"]
        theirs = figures[f"large_5_baseline_{key}"]["value"]
        assert figures[f"large_5_{key}_ratio"]["value"] == ours / theirs
        assert "at_most" not in figures[f"large_5_{key}_ratio"]
    assert ("large_5_etcd_restore_ratio" in figures) == (etcd.program() is not None)


def test_every_part_reports_its_figures_at_a_tiny_size() -> None:
    figures = run_benchmark(
        "--rows", "small", "--mb", "1", "10", "--disk-mb", "5", "--link-mb", "2"
    )
    expected = {f"small_10_{name}_{unit}" for name in OPERATIONS for unit in ("s", "mb", "ratio")}
    expected |= {"small_10_restart_extra_mb", "small_10_settled_extra_mb"}
    expected |= {"large_5_disk_per_byte", "large_5_disk_restart_extra_mb", "large_2_link_s"}
    expected |= {"small_10_writes_p99_ms", "small_10_floor_s", "small_10_floor_ratio"}
    assert expected <= set(figures)
    # Twice the state, with 300 bytes more for each of the 9,900 rows, plus 400 MB.
    assert figures["small_10_online_mb"]["at_most"] == 425
    # A restore test has a second process, which must be counted.
    assert figures["small_10_test_mb"]["value"] > 1.3 * figures["small_10_start_mb"]["value"]
