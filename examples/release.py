"""Update the image of a job.

Usage: python3 release.py web shop/web:3
"""

import signal
import sys

from heroctl_core import Client

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
name, image = sys.argv[1:]
with Client() as cp:
    job = cp.jobs.get(name)
    spec = {**job.spec, "image": image}
    written = cp.jobs.put(name, spec, labels=job.labels, expect=job.revision)
print(f"{name} has {image} since revision {written.revision}")
