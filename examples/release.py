"""Update the image of a job.

Usage: python3 release.py web shop/web:3
"""

import sys

from heroctl_core import Client

name, image = sys.argv[1:]
with Client() as cp:
    job = cp.jobs.get(name)
    spec = {**job.spec, "image": image}
    written = cp.jobs.put(name, spec, labels=job.labels, expect=job.revision)
print(f"{name} has {image} since revision {written.revision}")
