"""Keep the settings under prices/ in a SQLite file. The variable N selects member 1, 2 or 3."""

import os
import sqlite3
import time
from contextlib import closing

from heroctl_core import ControlPlane, Invalid, NotApplied, SnapshotHooks, WatchEnded

PEERS = ["127.0.0.1:7301", "127.0.0.1:7302", "127.0.0.1:7303"]
NUMBER = int(os.environ["N"])
DATABASE = f"data/prices-{NUMBER}.db"


def begin(db: sqlite3.Connection) -> str | None:
    """Begin a transaction, which no load can interrupt, and return the file's cursor."""
    db.execute("begin immediate")
    # A load also replaces the schema, so the tables may be missing at any time.
    db.execute("create table if not exists prices (name text primary key, price text)")
    db.execute("create table if not exists progress (id integer primary key, cursor text)")
    row = db.execute("select cursor from progress").fetchone()
    return row[0] if row else None


def copy_all(cp: ControlPlane, db: sqlite3.Connection) -> str:
    """Replace the file's rows with a new list, and return the cursor from which to continue."""
    with cp.watch("settings/prices/") as watch:
        cursor = watch.cursor  # This is older than the list, so no change is missed.
    rows = [(setting.name, str(setting.value)) for setting in cp.settings.list("prices/")]
    with db:
        begin(db)
        db.execute("delete from prices")
        db.executemany("insert into prices values (?, ?)", rows)
        db.execute("replace into progress values (1, ?)", [cursor])
    return cursor


def follow(cp: ControlPlane, db: sqlite3.Connection, cursor: str) -> None:
    """Apply the changes after `cursor`, until a load replaces the file."""
    with cp.watch("settings/prices/", since=cursor) as watch:
        while True:
            watch.wait(1)
            with db:
                if begin(db) != cursor:
                    return
                for change in watch.take():
                    if change.action == "put":
                        row = (change.name, str(change.value.value))
                        db.execute("replace into prices values (?, ?)", row)
                    else:
                        db.execute("delete from prices where name = ?", [change.name])
                    cursor = change.cursor
                    db.execute("replace into progress values (1, ?)", [cursor])


with (
    ControlPlane.open(
        data_dir=f"data/node-{NUMBER}",
        key_file="prices.key",
        listen=PEERS[NUMBER - 1],
        peers=PEERS,
        socket=True,
        extensions=[SnapshotHooks.sqlite("prices", DATABASE, same_on_every_member=True)],
    ) as cp,
    closing(sqlite3.connect(DATABASE, timeout=60)) as db,
):
    db.execute("pragma journal_mode=wal")
    while True:
        try:
            with db:
                cursor = begin(db)
            follow(cp, db, cursor or copy_all(cp, db))
        except (WatchEnded, Invalid) as error:  # Invalid means a cursor that the cluster never had.
            print(f"listing again after {type(error).__name__}", flush=True)
            with db:
                begin(db)
                db.execute("delete from progress")
        except NotApplied:  # There is no quorum, or this member is still joining.
            time.sleep(1)
