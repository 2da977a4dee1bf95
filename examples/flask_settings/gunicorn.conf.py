"""The gunicorn configuration of this example."""

import os
from typing import Any

wsgi_app = "app:app"
workers = 4
preload_app = True


def worker_exit(_server: Any, worker: Any) -> None:
    """Close the cache and the client when a worker stops, as it does on SIGTERM."""
    if worker.pid == os.getpid():  # gunicorn can also call this in the master, for a dead worker.
        from app import cp, settings

        settings.close()
        cp.close()
