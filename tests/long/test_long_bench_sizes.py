"""`scripts/bench sizes` runs and verifies every operation. Its figures are not judged here."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
OPERATIONS = ("start", "follower", "snapshot", "test", "online", "offline")


def test_every_part_reports_its_figures_at_a_tiny_size() -> None:
    sizes = ("--rows", "small", "--mb", "1", "10", "--disk-mb", "5", "--link-mb", "2")
    done = subprocess.run(
        [sys.executable, ROOT / "scripts/lib/bench.py", "sizes", "--json", *sizes],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)["figures"]
    expected = {f"small_10_{name}_{unit}" for name in OPERATIONS for unit in ("s", "mb", "ratio")}
    expected |= {"small_10_restart_extra_mb", "small_10_settled_extra_mb"}
    expected |= {"large_5_disk_per_byte", "large_5_disk_restart_extra_mb", "large_2_link_s"}
    assert expected <= set(figures)
    # Twice the state, with 300 bytes more for each of the 9,900 rows, plus 200 MB.
    assert figures["small_10_online_mb"]["at_most"] == 225
    # A restore test has a second process, which must be counted.
    assert figures["small_10_test_mb"]["value"] > 1.3 * figures["small_10_start_mb"]["value"]
