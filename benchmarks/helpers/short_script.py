"""The script of `bench_script`, which takes the arguments of `open` as JSON.

It waits for the end of its input before it closes, and then prints how long that took.
"""

from __future__ import annotations

import json
import sys
import time

from heroctl_core import ControlPlane

if __name__ == "__main__":
    with ControlPlane.open(**json.loads(sys.argv[1])) as cp:
        cp.settings.put("last-run", time.time())
        print("written", flush=True)
        sys.stdin.read()
        closing_s = time.monotonic()
    print(time.monotonic() - closing_s)
