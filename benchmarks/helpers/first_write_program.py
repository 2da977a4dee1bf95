"""Start a node and write a job.

Usage: `python -m benchmarks.helpers.first_write_program DATA_DIR KEY_FILE`

It prints the system-wide monotonic time of the acknowledgment, and the row counts. The module
imports nothing else, because its startup is part of the measurement.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

from heroctl_core import ControlPlane
from heroctl_core.config.model import Backup, Cluster, Config, Node


def main() -> None:
    """Run with the data directory and key file from the command line."""
    data_dir, key = map(Path, sys.argv[1:])
    config = Config(
        cluster=Cluster(name="bench"),
        node=Node(name="node-1", data_dir=data_dir),
        backup=Backup(encryption_key_file=(key,)),
    )
    with ControlPlane.open(config) as plane:
        while not plane.status().is_ready:
            time.sleep(0.001)
        plane.jobs.put("first", {"image": "first"})
        written_s = time.monotonic()
        print(json.dumps({"written_s": written_s, "rows": dict(plane.status().rows)}))


if __name__ == "__main__":
    main()
