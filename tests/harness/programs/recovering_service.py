"""A service with `recover=True`, whose waits are shortened. It prints the setting `greeting`.

Usage: python recovering_service.py DIRECTORY OWN_ADDRESS ADDRESS...
"""

import sys
from pathlib import Path

from heroctl_core import ControlPlane
from heroctl_core.node.auto_recovery import runner
from heroctl_core.node.restores import confirmation
from heroctl_core.recovery.automatic import rules

vars(rules).update(SILENCE_S=1.0)
vars(runner).update(_READ_INTERVAL_S=0.2)
vars(confirmation).update(CLAIM_WAIT_S=0.2)

directory = Path(sys.argv[1])
address = sys.argv[2]
with ControlPlane.open(
    data_dir=directory / "disks" / address.rpartition(":")[2],
    key_file=directory / "cluster.key",
    listen=address,
    peers=sys.argv[3:],
    backup=directory / "bucket",
    recover=True,
    wait_s=120,
) as cp:
    settings = {setting.name: setting.value for setting in cp.settings.list(consistency="stale")}
    print(settings.get("greeting"), cp.status().raft.fencing, flush=True)
    sys.stdin.read()
