"""The script of `bench_script`, which takes the arguments of `open` as JSON.

It waits for the end of its input before it closes, and then prints how long that took.
"""

from __future__ import annotations

import json
import sys
import time

from heroctl_core import ControlPlane
from heroctl_core.errors import PartialCopy

if __name__ == "__main__":
    cp = ControlPlane.open(**json.loads(sys.argv[1]))
    cp.settings.put("last-run", time.time())
    print("written", flush=True)
    sys.stdin.read()
    closing_s = time.monotonic()
    try:
        cp.close()
    except PartialCopy as error:
        sys.exit(error.message)
    finally:
        print(time.monotonic() - closing_s)
