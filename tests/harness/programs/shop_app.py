"""A shop whose web server queues a Celery task for each order. Only its jobs import this module.

Celery acknowledges a task before it runs, so no redelivery hides a task that was killed.
"""

from __future__ import annotations

import multiprocessing
import os
import threading

from celery import Celery, signals
from flask import Flask
from kombu.exceptions import OperationalError

VERSION = os.environ["VERSION"]
MACHINE = os.environ["HEROCTL_MACHINE"]
if VERSION == "broken":
    raise RuntimeError("this release cannot start")

web = Flask(__name__)
queue = Celery(broker="redis://:{REDIS_PASSWORD}@127.0.0.1:{REDIS_PORT}".format_map(os.environ))
queue.conf.update(
    task_publish_retry=False, worker_prefetch_multiplier=1, worker_enable_remote_control=False
)
is_stopping = multiprocessing.Event()  # The worker's pool inherits it.


def simulate_work(duration_s: float) -> None:
    threading.Event().wait(duration_s)


def record(event: str, order: str) -> None:
    with open(os.environ["TASK_LOG"], "a") as log:
        log.write(f"{event} {order} {MACHINE} {VERSION}\n")


@signals.worker_shutting_down.connect
def announce_stop(**_: object) -> None:
    is_stopping.set()


@queue.task
def ship(order: str) -> None:
    record("started", order)
    if order.startswith("slow"):  # Such a task is certain to be running when its worker stops.
        is_stopping.wait()
    simulate_work(0.3)
    record("finished", order)


@web.get("/healthz")
def check_health() -> str:
    return "ok"


@web.post("/orders/<order>")
def place_order(order: str) -> str:
    simulate_work(0.5)
    try:
        with queue.connection_for_write(transport_options={"max_retries": 0}) as connection:
            ship.apply_async([order], connection=connection)
    except OperationalError:
        return f"declined {MACHINE} {VERSION}"
    return f"queued {MACHINE} {VERSION}"
