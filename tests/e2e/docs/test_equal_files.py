"""The example of three members that keep equal SQLite files, run in three processes."""

from __future__ import annotations

import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.raft.snapshots import write_raft_snapshot

pytestmark = pytest.mark.slow

NUMBERS = (1, 2, 3)


class Members:
    """The example's processes, with free ports."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        peers = self.peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
        source = (ROOT / "examples/equal_files/app.py").read_text()
        program, count = re.subn(r"(?m)^PEERS = .*", f"PEERS = {peers}", source)
        assert count == 1
        (directory / "app.py").write_text(program)
        generate_key_file(directory / "prices.key")

    def start(self, number: int) -> None:
        """Start a member with an empty log."""
        with (self.directory / f"{number}.log").open("w") as log:
            self.processes[number] = subprocess.Popen(
                [sys.executable, "app.py"],
                cwd=self.directory,
                env=os.environ | {"N": str(number)},
                stdout=log,
                stderr=log,
            )

    def stop(self, number: int, signal_number: signal.Signals) -> None:
        self.processes[number].send_signal(signal_number)
        assert self.processes[number].wait(DEADLINE_S) == -signal_number, self.read_log(number)

    def compact_log(self, number: int) -> None:
        """Let a stopped member catch up and write a Raft snapshot, without updating its file."""
        with ControlPlane.open(
            data_dir=self.directory / f"data/node-{number}",
            key_file=self.directory / "prices.key",
            listen=self.peers[number - 1],
            peers=self.peers,
        ) as plane:
            wait(plane.settings.list)
            write_raft_snapshot(plane)

    def read_log(self, number: int) -> str:
        return (self.directory / f"{number}.log").read_text()

    def connect(self, number: int) -> sqlite3.Connection:
        uri = f"{(self.directory / f'data/prices-{number}.db').as_uri()}?mode=rw"
        return sqlite3.connect(uri, uri=True, isolation_level=None, timeout=DEADLINE_S)

    def read_prices(self, number: int) -> dict[str, str] | None:
        with suppress(sqlite3.OperationalError), closing(self.connect(number)) as db:
            return dict(db.execute("select substr(name, 8), price from prices"))
        return None

    def wait_for_prices(self, **prices: str) -> None:
        wait(lambda: all(self.read_prices(number) == prices for number in NUMBERS))
        for number, process in self.processes.items():
            assert process.poll() is None, self.read_log(number)


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Members]:
    members = Members(tmp_path)
    try:
        for number in NUMBERS:
            members.start(number)
        yield members
    finally:
        for process in members.processes.values():
            process.kill()
            process.wait()


@pytest.fixture
def cp(members: Members) -> Iterator[Client]:
    """Yield a client of member 1, once every file has two prices."""
    with Client(f"unix:{members.directory}/data/node-1/heroctl.sock") as client:
        members.wait_for_prices()
        wait(lambda: client.settings.put("prices/tea", 3))
        wait(lambda: client.settings.put("prices/milk", 1))
        members.wait_for_prices(tea="3", milk="1")
        yield client


def test_restarted_member_resumes_or_lists_again(members: Members, cp: Client) -> None:
    members.stop(3, signal.SIGKILL)
    wait(lambda: cp.settings.put("prices/tea", 4))
    members.start(3)
    members.wait_for_prices(tea="4", milk="1")
    assert "listing again" not in members.read_log(3)

    wait(lambda: cp.settings.put("other", 1))  # The log is now ahead of the file's cursor.
    with Client(f"unix:{members.directory}/data/node-3/heroctl.sock") as member:
        wait(lambda: member.settings.get("other"))  # A follower learns of a commit later.
    members.stop(3, signal.SIGTERM)
    wait(lambda: cp.settings.put("prices/milk", 2))
    members.start(3)
    members.wait_for_prices(tea="4", milk="2")
    assert "listing again" not in members.read_log(3)

    members.stop(3, signal.SIGTERM)
    wait(lambda: cp.settings.put("prices/tea", 5))
    cp.settings.delete("prices/milk")
    members.compact_log(3)
    members.start(3)
    members.wait_for_prices(tea="5")
    assert "listing again after Compacted" in members.read_log(3)

    cp.settings.put("prices/rice", 2)
    members.wait_for_prices(tea="5", rice="2")


def test_every_member_follows_a_restore(members: Members, cp: Client, tmp_path: Path) -> None:
    cp.snapshot.save(tmp_path / "prices.tar.gz")
    cp.settings.delete("prices/milk")
    cp.settings.put("prices/rice", 2)
    members.wait_for_prices(tea="3", rice="2")

    cp.snapshot.restore(tmp_path / "prices.tar.gz", confirm_cluster="heroctl")
    members.wait_for_prices(tea="3", milk="1")
    wait(lambda: cp.settings.put("prices/tea", 4))
    members.wait_for_prices(tea="4", milk="1")
    assert all("listing again after EpochChanged" in members.read_log(n) for n in NUMBERS)


def test_member_catches_up_when_an_older_file_replaces_its_own(
    members: Members, cp: Client
) -> None:
    """A load does this if it comes after the member has listed the restored rows."""
    with closing(members.connect(3)) as db, closing(sqlite3.connect(":memory:")) as older:
        db.backup(older)
        cp.settings.put("prices/tea", 4)
        members.wait_for_prices(tea="4", milk="1")
        older.backup(db)
    members.wait_for_prices(tea="4", milk="1")


def test_member_with_a_new_disk_loads_the_copy_and_catches_up(
    members: Members, cp: Client, tmp_path: Path
) -> None:
    with closing(members.connect(1)) as db:  # Only a load can bring this table to member 3.
        db.execute("create table loaded (x)")
    cp.snapshot.save(tmp_path / "prices.tar.gz")
    members.stop(3, signal.SIGKILL)
    shutil.rmtree(tmp_path / "data/node-3")
    for path in tmp_path.glob("data/prices-3.db*"):
        path.unlink()
    wait(lambda: cp.settings.put("prices/tea", 4))
    cp.settings.delete("prices/milk")

    members.start(3)
    members.wait_for_prices(tea="4")
    with closing(members.connect(3)) as db:
        db.execute("select * from loaded")
