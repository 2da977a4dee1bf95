"""The script. It reads the arguments of `open` and its rows as JSON, and prints its progress."""

from __future__ import annotations

import json
import logging
import sys

from heroctl_core import ControlPlane

if __name__ == "__main__":
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    arguments, rows = map(json.loads, sys.argv[1:])
    print("open", flush=True)
    with ControlPlane.open(**arguments) as cp:
        print("write", flush=True)
        for name, value in rows.items():
            cp.settings.put(name, value)
            print("step", flush=True)
        print("close", flush=True)
    print("closed", flush=True)
