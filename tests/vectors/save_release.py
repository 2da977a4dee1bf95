"""Let a release store data of every kind, and freeze it as releases/VERSION.tar.xz:

    python -m tests.vectors.save_release VERSION

The release's code comes from the git history, and `release_scenarios.py` drives it. Run this once
for each new release, after adding its commit below. It needs Linux, GNU tar and the ports 1700 to
1719. Committed vectors never change.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from tests.harness.default_tier import PINNED_TIME
from tests.harness.paths import ROOT, VECTORS

COMMITS = {
    "0.1.0": "bb24e9662",
    "0.2.0": "63ef00a97",
    "0.3.0": "8789dfd17",
    "0.4.0": "e792aba6b",
    "0.5.0": "7702795e7",
    "0.6.0": "b6f3f3ffb",
    "0.7.0": "ab655f326",
    "0.8.0": "a3e3ae10c",
    "0.9.0": "f6983cf16",
    "0.10.0": "248033988",
    "0.11.0": "c792517cf",
    "0.12.0": "d301c630a",
}
# The data is written shortly before the time at which the tests read it, so nothing expires.
START_S = int(PINNED_TIME.timestamp()) - 900
WORK = Path("/var/tmp/heroctl-vector")  # Stored rows name this directory, so it is always the same.


def run_release(version: str, offset_s: int) -> None:
    """Run the scenarios in WORK, with a clock that is `offset_s` ahead."""
    (source := WORK / "source").mkdir()
    archive = ["git", "archive", COMMITS[version], "heroctl_core", "heroctl_cli"]
    sources = subprocess.check_output(archive, cwd=ROOT)
    subprocess.run(["tar", "-xC", source], input=sources, check=True)
    # A stored error names the file that raised it, which must not be in this checkout.
    (programs := source / "tests" / "vectors").mkdir(parents=True)
    for name in ("release_content.py", "release_scenarios.py"):
        shutil.copy(VECTORS / name, programs)
    env = {
        "PATH": os.defpath,
        "PYTHONPATH": str(source),
        "VECTOR_VERSION": version,
        "VECTOR_CLOCK_OFFSET_S": str(offset_s),
    }
    command = [sys.executable, "-P", str(programs / "release_scenarios.py")]
    subprocess.run(command, cwd=WORK, env=env, stdin=subprocess.DEVNULL, check=True)


def pack_files(directory: Path, target: Path, offset_s: int) -> None:
    """Write the archive, with file times that agree with the release's clock."""
    for path in directory.rglob("*"):
        modified_s = path.lstat().st_mtime + offset_s
        os.utime(path, (modified_s, modified_s), follow_symlinks=False)
    names = sorted(path.name for path in directory.iterdir())
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
    subprocess.run(["tar", *options, "-cJf", target, "-C", directory, *names], check=True)


def main(version: str) -> None:
    offset_s = START_S - int(time.time())
    WORK.mkdir()
    try:
        run_release(version, offset_s)
        # A log segment is mostly preallocated zeros, which a sparse copy leaves out.
        subprocess.run(["cp", "-a", "--sparse=always", "saved", "sparse"], cwd=WORK, check=True)
        pack_files(WORK / "sparse", VECTORS / "releases" / f"{version}.tar.xz", offset_s)
    finally:
        shutil.rmtree(WORK)


if __name__ == "__main__":
    main(sys.argv[1])
