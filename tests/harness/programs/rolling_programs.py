"""Embedded members and a client, which run unchanged on the latest release and on this one.

Run one as `python -m tests.harness.programs.rolling_programs member RUNS OPTIONS_JSON`,
`... shop OPTIONS_JSON`, `... sqlite-shop OPTIONS_JSON` or `... client RECORDS WRITER...`. Each
exits with 0 at SIGTERM, and with 1 at its first error.
"""

from __future__ import annotations

import json
import logging
import signal
import sqlite3
import sys
from collections.abc import Callable
from contextlib import closing, nullcontext
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

import heroctl_core
from heroctl_core import ActiveRun, Client, ControlPlane, __version__
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.programs.upgrade_programs import LEDGER, STAMPED, Book, write_until_signal
from tests.harness.shop import Shop

# The names of the client's writers, which are also the prefixes of their keys.
PUT: Final = "write/client"
PUT_UNDER_LOCK: Final = "write/holder"
CALL: Final = "call/client"

# The files of a shop, in its working directory.
SHOP_FILE: Final = "shop.db"
INBOX: Final = "inbox"
LOADING: Final = "the shop is replacing its orders"  # It logs this at each `deserialize`.

_RUN_DURATION_S: Final = 1.0  # About half of all restarts then meet a run in progress.
_ORDER_BYTES: Final = 100_000  # A saved copy then has several chunks.


def run_member(runs: str, options_json: str) -> None:
    """Embed a member with these arguments of `open`, the extension, and a task that logs runs."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with ControlPlane.open(**json.loads(options_json), extensions=[LEDGER]) as cp:

        @cp.task("record", every=timedelta(seconds=2))
        def record(run: ActiveRun) -> None:
            with open(runs, "a") as file:
                file.write(f"{run.due.isoformat()}\n")
            run.lock.lost.wait(_RUN_DURATION_S)

        # signal.pause() would miss a signal that another thread takes.
        wait(lambda: False, timeout_s=3600, every_s=0.5)


def run_shop(options_json: str) -> None:
    """Embed a member, and turn each file in the inbox into an order while the member is ready.

    The shop gains its `SnapshotHooks` with the upgrade from the latest release.
    """

    def take_orders() -> None:
        if cp.status().is_ready:
            for file in sorted(Path(INBOX).iterdir()):
                shop.add(file.name, _ORDER_BYTES)
                file.unlink()

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    shop = Shop(SHOP_FILE)
    shop.before["deserialize"] = lambda: print(LOADING, file=sys.stderr)
    is_upgraded = Path(heroctl_core.__file__).parents[1] == ROOT
    extensions = [shop.hooks] if is_upgraded else []
    with ControlPlane.open(**json.loads(options_json), extensions=extensions) as cp:
        wait(take_orders, timeout_s=3600, every_s=0.2)


def run_sqlite_shop(options_json: str) -> None:
    """Run a shop like `run_shop`, whose one connection stays open during saves and loads.

    It uses `SnapshotHooks.sqlite` if its release has that, and otherwise the recipe of 0.12.0.
    """

    def take_orders() -> bool:
        if cp.status().is_ready:
            for file in sorted(Path(INBOX).iterdir()):
                db.execute("insert into orders values (?, randomblob(5000))", (file.name,))
                file.unlink()
        return bool(signals)

    # An exit between those two steps would store the order twice.
    signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    if hasattr(heroctl_core.SnapshotHooks, "sqlite"):
        hooks = heroctl_core.SnapshotHooks.sqlite("shop", SHOP_FILE, same_on_every_member=True)
    else:
        hooks = Shop(SHOP_FILE).hooks
    with (
        ControlPlane.open(**json.loads(options_json), extensions=[hooks]) as cp,
        closing(sqlite3.connect(SHOP_FILE, isolation_level=None, timeout=DEADLINE_S)) as db,
    ):
        db.executescript("pragma journal_mode=wal; create table if not exists orders (item, scan)")
        wait(take_orders, timeout_s=3600, every_s=0.1)


def run_client(records: str, *names: str) -> None:
    """Run the named writers without a retry loop, record each write, and check a cache of them."""

    def put(key: str) -> Any:
        return cp.settings.put(key, key, expect=0)  # A second application would be a conflict.

    def put_under_lock(key: str) -> Any:
        return cp.transaction([cp.settings.put_command(key, key, expect=0)], under=lock)

    def book(key: str) -> Any:
        return LEDGER.bind(cp).call(Book(key))

    writers = {PUT: put, PUT_UNDER_LOCK: put_under_lock, CALL: book, STAMPED: book}
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    needs_lock = PUT_UNDER_LOCK in names
    with (
        Client().within(DEADLINE_S) as cp,
        cp.lock("holder", ttl_s=60, strict=True) if needs_lock else nullcontext() as lock,
        cp.settings.follow("write/") as cache,
    ):
        cp.settings.put("client-version", __version__)
        write_until_signal(records, {name: writers[name] for name in names})
        settings = {row.name: row for row in cp.settings.list("write/")}
        cache.wait(max(row.revision for row in settings.values()), DEADLINE_S)
        assert dict(cache) == settings


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    programs: dict[str, Callable[..., None]] = {
        "member": run_member,
        "shop": run_shop,
        "sqlite-shop": run_sqlite_shop,
        "client": run_client,
    }
    programs[sys.argv[1]](*sys.argv[2:])
