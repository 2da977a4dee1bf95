"""An extension's rows in a rolling upgrade from release 0.12.0, whose audit log names no rows."""

from __future__ import annotations

import os
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import is_settled
from heroctl_core import Client, Invalid, NotApplied, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.node.offline.save import save_offline
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.services.audit import verify_chain
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.releases import unpack_release

pytestmark = pytest.mark.long

NUMBERS = (0, 1, 2)
PROGRAM = ROOT / "tests/harness/programs/rows_member.py"
OLD_CLIENT = """
import sys
from heroctl_core import Client, Invalid
try:
    Client(sys.argv[1:]).extensions["tenants"].call(b"raise a")
except Invalid as error:
    print(error.http_status)
"""


class Members:
    """Three processes, each with release 0.12.0 or this code."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.release = directory / "release"
        unpack_release(self.release)
        generate_key_file(directory / "cluster.key")
        self._peers = ",".join(f"127.0.0.1:{port}" for port in find_free_ports(3))
        self.addresses = [f"unix:{directory}/{number}/heroctl.sock" for number in NUMBERS]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.sources: dict[int, Path] = {}

    def start(self, number: int, source: Path) -> None:
        self.sources[number] = source
        with (self.directory / f"{number}.log").open("a") as log:
            self.processes[number] = subprocess.Popen(
                [sys.executable, "-P", PROGRAM, str(number), self._peers],
                cwd=self.directory,
                env=os.environ | {"PYTHONPATH": str(source)},
                stderr=log,
            )

    def switch(self, number: int, source: Path) -> None:
        """Restart a member with other code. In between, save its data without the extension."""
        with self.connect(number) as client:
            rows = client.extensions["tenants"].list()
        self.processes[number].terminate()
        assert self.processes[number].wait(DEADLINE_S) == 0, self.read_logs()
        keys = [load_key_file(self.directory / "cluster.key")]
        local = LocalSettings(self.directory / str(number), keys)
        saved = save_offline(local, self.directory / "stopped.tar.gz", overwrite=True)
        assert saved.unapplied is None and saved.snapshot.counts["ext-tenants"] == len(rows)
        self.start(number, source)
        self.wait_until_ready()

    def connect(self, number: int, **options: Any) -> Client:
        return Client(self.addresses[number], **options)

    def read_all(self, read: Callable[[Client], Any]) -> list[Any]:
        results = []
        for number in NUMBERS:
            with self.connect(number) as client:
                results.append(read(client))
        return results

    def wait_until_ready(self) -> None:
        read_status = partial(self.read_all, lambda client: client.get("/v1/status").body)
        wait(lambda: is_settled(read_status(), voter_count=3))

    def read_logs(self) -> str:
        return "".join((self.directory / f"{number}.log").read_text() for number in NUMBERS)


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Members]:
    members = Members(tmp_path)
    try:
        for number in NUMBERS:
            members.start(number, members.release)
        members.wait_until_ready()
        yield members
    finally:
        for process in members.processes.values():
            process.kill()
            process.wait()


def make_calls(client: Client) -> None:
    """Make each kind of call, including those that the leader runs."""
    tenants = client.extensions["tenants"]
    with pytest.raises(Invalid, match="LookupError"):
        tenants.call(b"raise a")
    for payload in (b"put a", b"revision b", b"large c", b"delete a"):
        tenants.call(payload)


def call_in_transaction(client: Client) -> object:
    call = client.extensions["tenants"].call_command(b"put d")
    return client.transaction([client.settings.put_command("plan", "paid"), call])


def restore_row(client: Client, route: str = "/v1/transaction") -> object:
    row = b64encode(b"restored").decode()
    put = {"action": "put", "kind": "ext-tenants", "name": "a", "row": row, "version": 1}
    return client.request("POST", route, body={"operations": [put]})


def list_audited_rows(client: Client) -> list[tuple[int, str]]:
    """Return the revision and the words of each row in the audit log, oldest first."""
    records = sorted(client.audit.list(limit=1000), key=lambda record: record.number)
    return [(r.revision, words) for r in records for words in r.what if " ext-tenants " in words]


def check_one_chain(members: Members) -> None:
    first, *others = members.read_all(lambda client: client.audit.chain())
    assert others == [first, first] and verify_chain(first)


def check_mixed_cluster(members: Members) -> None:
    members.read_all(make_calls)
    for number in NUMBERS:
        with members.connect(number, fail_fast=True) as client:
            with pytest.raises(NotApplied):
                call_in_transaction(client)
            with pytest.raises(NotApplied, match=r"needs command schema 12|too old"):
                client.settings.delete_prefix("plan")
            # An old node does not know the kind. `restore-object` reports that as NotApplied.
            with pytest.raises(NotApplied if members.sources[number] == ROOT else Invalid):
                restore_row(client)
    check_one_chain(members)
    with members.connect(0) as client:
        assert not list_audited_rows(client) and not client.settings.list()
        assert client.extensions["tenants"].get("a") is None


def check_old_client_does_not_retry_a_bug(members: Members) -> None:
    answered = "/v1/extensions/{name} with 500"
    count = members.read_logs().count(answered)
    done = subprocess.run(
        [sys.executable, "-P", "-c", OLD_CLIENT, *members.addresses],
        env=os.environ | {"PYTHONPATH": str(members.release)},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=True,
    )
    assert done.stdout == "500\n" and members.read_logs().count(answered) <= count + 1


def test_members_keep_one_audit_chain_and_name_rows_once_all_are_upgraded(members: Members) -> None:
    members.read_all(make_calls)
    check_one_chain(members)
    for number, source in ((0, ROOT), (1, ROOT), (1, members.release), (2, ROOT)):
        members.switch(number, source)
        check_mixed_cluster(members)

    members.switch(1, ROOT)
    wait(lambda: members.read_all(partial(restore_row, route="/v1/check")))
    with members.connect(0) as client, client.watch("ext-tenants/") as watch:
        for write in (make_calls, call_in_transaction, restore_row):
            members.read_all(write)
        client.extensions["tenants"].call(b"put last")
        watched = []
        for change in watch:
            watched.append((change.revision, f"{change.action} ext-tenants {change.name}"))
            if change.name == "last":
                break
    assert len(watched) == 3 * 8 + 1
    assert members.read_all(list_audited_rows) == [watched] * 3
    check_one_chain(members)

    members.switch(0, ROOT)  # It replays the records of both releases.
    check_one_chain(members)
    check_old_client_does_not_retry_a_bug(members)
