"""One deploy of a standalone service with `recover=True`. It also runs with the latest release.

It stores a setting, waits for retention, and prints a report as JSON. At the end of its input, it
stores a second setting and closes.

Usage: python deployed_release.py DIRECTORY DATA_DIR FIRST_SETTING LAST_SETTING
"""

import json
import sys
from pathlib import Path

from heroctl_core import ControlPlane
from heroctl_core.node.auto_recovery import runner
from heroctl_core.node.restores import confirmation
from heroctl_core.recovery.automatic import rules
from tests.harness.polling import wait

vars(rules).update(SILENCE_S=1.0)
vars(runner).update(_READ_INTERVAL_S=0.2)
vars(confirmation).update(CLAIM_WAIT_S=0.2)

directory, data_dir, first_setting, last_setting = sys.argv[1:]
with ControlPlane.open(
    data_dir=data_dir,
    key_file=Path(directory, "cluster.key"),
    backup=Path(directory, "bucket"),
    recover=True,
    socket=True,
    wait_s=60,
) as cp:
    found = [setting.name for setting in cp.settings.list()]
    cp.settings.put(first_setting, True)
    wait(lambda: "local-1" in cp.backups.pruned())  # The check for conflicts precedes retention.
    cp.alerts._evaluate()
    report = {
        "settings": found,
        "lineage": [generation.number for generation in cp.status().raft.lineage],
        "alerts": [alert.name for alert in cp.alerts.list()],
        "retention_warning": cp.backups.pruned()["local-1"].warning,
    }
    print(json.dumps(report), flush=True)
    sys.stdin.read()
    cp.settings.put(last_setting, True)
