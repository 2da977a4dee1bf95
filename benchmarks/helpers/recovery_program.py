"""Recover onto an empty disk without the wait for silence, and then exit without closing the node.

It takes the arguments of `open` as JSON. It prints how long `open` took, and the highest value
that `day_program` has left.
"""

from __future__ import annotations

import json
import os
import sys
import time

from heroctl_core import ControlPlane
from heroctl_core.recovery.automatic import rules

if __name__ == "__main__":
    vars(rules)["SILENCE_S"] = 0.0
    began_s = time.monotonic()
    cp = ControlPlane.open(**json.loads(sys.argv[1]))
    open_s = time.monotonic() - began_s
    last_value = max(setting.value for setting in cp.settings.list("counter/"))
    print(json.dumps([open_s, last_value]), flush=True)
    os._exit(0)
