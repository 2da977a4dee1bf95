"""Save or load a service's data, add an order and close. Print each step once it has succeeded."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.harness.power.service import CLUSTER, Service

ORDER_BYTES = 5000  # This adds a page, so both the first and the last chunk of the file change.


def run(action: str, service: Service) -> None:
    with service.open() as plane:
        if action == "save":
            plane.snapshot.save(service.archive)
        elif action == "restore":
            plane.snapshot.restore(service.archive, confirm_cluster=CLUSTER)
        print(action, flush=True)
        service.shop.add("later", ORDER_BYTES if action == "save" else 0)
        print("added", flush=True)
    print("closed", flush=True)


if __name__ == "__main__":
    action, kind, home, outside = sys.argv[1:]
    run(action, Service(kind, Path(home), Path(outside)))
