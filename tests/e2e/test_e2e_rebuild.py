"""Recovery from site loss, `scripts/rebuild`, with real processes and a real S3 server."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_cluster_is_rebuilt_from_bucket_and_key() -> None:
    done = subprocess.run(
        [sys.executable, ROOT / "scripts" / "rebuild_demo.py", "--jobs", "50"],
        capture_output=True,
        text=True,
        check=False,
        timeout=500,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.findall(r"(new-\d): all 244 rows match", done.stdout) == [
        *("new-1", "new-2", "new-3")
    ]
    assert re.search(r"made of +snapshot of \S+Z \+ \d+ change segments?, no gaps\n", done.stdout)
    assert re.search(r"lost in the last \d+\.\d s: ", done.stdout)
    assert "node new-1, generation 2: serving" in done.stdout
    assert re.search(r"heroctl-\S+-g2-\S+ .* far=ok", done.stdout)
    assert re.search(r"total time until three nodes are running +\d+\.\d s\n", done.stdout)
