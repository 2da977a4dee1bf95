"""A key change on real nodes, with a killed node, a new member and a total loss at each stage."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.crypto.derived_ca import export_ca_certificate
from heroctl_core.crypto.keys import list_key_ids, load_key_file
from heroctl_core.errors import Busy, NotApplied, Unreachable, WrongKey
from heroctl_core.node.restores.probing import identify_member
from heroctl_core.snapshot.archive import open_archive
from tests.harness.site import Site, find_loopback_addresses

pytestmark = pytest.mark.long

STAGES = ("installed", "in_use", "retired", "done")
MEMBERS = ("a", "b", "c")


@dataclass
class Change:
    """Machines with a backup directory, and an operator who changes their key."""

    site: Site
    written: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.store, self.old_kit, self.kit = (
            self.site.directory / n for n in ("store", "old", "new")
        )
        self.store.mkdir()

    def run(self, name: str, *words: object, code: int = 0) -> str:
        env = os.environ | {"HEROCTL_CONFIG": str(self.site.nodes[name].config_file)}
        command = [sys.executable, "-m", "heroctl_cli", *map(str, words)]
        done = subprocess.run(
            command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def set_up(self, name: str, *words: object, code: int = 0) -> str:
        return self.run(
            name, *words, "--address", self.site.nodes[name].raft, "--name", name, code=code
        )

    def join(self, name: str, kit: Path, *, code: int = 0) -> str:
        return self.set_up(name, "join", self.site.nodes["a"].raft, "--key-file", kit, code=code)

    def start(self, *names: str) -> None:
        self.site.start(*names)
        self.site.wait_ready(*names)

    def restart(self, name: str) -> None:
        self.site.kill(name)
        self.start(name)

    def wait_for_voters(self, count: int) -> None:
        def count_voters() -> int:
            return sum(m["voter"] and m["is_connected"] for m in self.site.status("a")["members"])

        self.site.wait(lambda: count_voters() == count, f"there are {count} voters")

    def get_stage(self, name: str) -> str:
        with self.site.nodes[name].client() as client:
            return TypedApi(client).get_key_change()["stage"]

    def advance_to(self, stage: str) -> None:
        """Take the steps of `heroctl key finish`, and stop as soon as `stage` has begun."""
        key_ids = list_key_ids([load_key_file(self.kit)])
        with self.site.nodes["a"].client() as client:

            def step() -> bool:
                change = TypedApi(client).advance_key_change(key_ids, cut_off_clients=True)
                return "waiting_for" not in change

            if self.get_stage("a") != stage:
                self.site.wait(step, f"the cluster is ready for stage {stage}")
        self.site.wait(lambda: {self.get_stage(name) for name in MEMBERS} == {stage}, stage)

    def write_and_back_up(self, name: str) -> None:
        with self.site.nodes["a"].client() as client:
            self.site.wait(lambda: client.secrets.put(name, name.encode()), "the secret is written")
            self.site.wait(lambda: not client.continuous_backup.flush().behind, "flushed")
        self.written.append(name)

    def check_secrets_over_tls(self, name: str, ca_kit: Path, names: list[str]) -> None:
        ca_file = self.site.directory / "ca.crt"
        ca_file.write_bytes(export_ca_certificate(load_key_file(ca_kit), "prod"))
        address = f"https://{self.site.nodes[name].api}"
        with Client(address, token=self.token, ca_file=ca_file) as client:
            assert [client.secrets.get(each).value for each in names] == [*map(str.encode, names)]

    def append_ca(self, kit: Path, cluster: str) -> None:
        with (self.site.directory / "ca.crt").open("ab") as file:
            file.write(export_ca_certificate(load_key_file(kit), cluster))

    def use_token(self, name: str) -> None:
        address = f"https://{self.site.nodes[name].api}"
        ca_file = self.site.directory / "ca.crt"
        with Client(address, token=self.token, ca_file=ca_file) as client:
            client.secrets.list()

    def create_cluster(self) -> None:
        self.set_up("a", "init", "--cluster", "prod", "--backup", self.store, "--kit", self.old_kit)
        self.start("a")
        with self.site.nodes["a"].client() as client:
            self.token = client.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
        self.site.wait(lambda: list(self.store.glob("*.tar.gz")), "there is a snapshot")
        self.run("a", "key", "change", self.kit)


@pytest.fixture
def change(tmp_path: Path) -> Iterator[Change]:
    with Site(
        tmp_path,
        find_loopback_addresses(*MEMBERS, "d", *STAGES, *(f"joins-{stage}" for stage in STAGES)),
    ) as site:
        change = Change(site)
        change.create_cluster()
        yield change


def test_each_stage_survives_a_killed_node_and_a_total_loss(change: Change) -> None:
    site = change.site
    change.join("b", change.old_kit)
    change.start("b")
    change.wait_for_voters(2)
    # A restart before the first join is recorded would make b look like an original member.
    site.wait(lambda: ("member_joined", "b") in _list_alerts(site), "the join is recorded")
    for name in "ab":
        assert "restart the node" in change.run(name, "key", "install", change.kit)
        change.restart(name)
    assert "uses the earlier key" in change.join("c", change.kit)
    change.start("c")
    for stage, victim in zip(STAGES, "cabc", strict=True):
        change.wait_for_voters(3)
        change.advance_to(stage)
        change.restart(victim)
        assert change.get_stage(victim) == stage
        change.write_and_back_up(stage)
        ca_kit = change.kit if stage == "done" else change.old_kit
        change.check_secrets_over_tls(victim, ca_kit, change.written)
        _check_join(change, f"joins-{stage}", stage)
        shutil.copytree(
            change.store,
            site.directory / f"store-{stage}",
            ignore=shutil.ignore_patterns("*.partial", ".*"),
        )
    assert f"replace the secrets: {', '.join(sorted(STAGES))}" in change.run(
        "b", "key", "finish", change.kit
    )
    assert re.search(
        r"local:\d+ +change key \w{16} to \w{16}",
        change.run("a", "audit", "tail", "--contains", "change key"),
    )
    _check_old_key_is_locked_out(change)

    site.kill(*MEMBERS)
    for name in MEMBERS:
        site.nodes[name].process = None
    for count, stage in enumerate(STAGES, 1):
        shutil.rmtree(change.store)
        (site.directory / f"store-{stage}").rename(change.store)
        _check_recovery(change, stage, change.written[:count])


def _list_alerts(site: Site) -> set[tuple[str, str]]:
    return {(alert["name"], alert["subject"]) for alert in site.status("a")["alerts"]}


def _check_join(change: Change, name: str, stage: str) -> None:
    change.join(name, change.kit)
    change.start(name)
    change.wait_for_voters(4)
    change.site.wait(lambda: change.get_stage(name) == stage, f"{name} is at stage {stage}")
    change.site.stop(name)
    with change.site.nodes["a"].client() as client:
        client.members.remove(name)


def _check_old_key_is_locked_out(change: Change) -> None:
    assert "but this is key" in change.join("d", change.old_kit, code=8)
    last_line = change.site.directory / "last-line"
    last_line.touch(0o600)
    last_line.write_text(change.kit.read_text().splitlines()[-1])
    rehearse = ("recover", change.store, "--key-file", last_line, "--rehearsal", "--dry-run")
    assert "which this kit lacks" in change.set_up("d", *rehearse)
    assert "keys that this kit lacks" in change.join("d", last_line)
    with pytest.raises(Unreachable) as rejected:
        change.check_secrets_over_tls("a", change.old_kit, change.written)
    assert "for another cluster key" in str(rejected.value.hint)
    assert "which this node has used" in change.run("a", "key", "install", change.old_kit, code=8)
    newest = max(change.store.glob("*.tar.gz"))
    open_archive(newest, [load_key_file(change.kit)]).close()
    with pytest.raises(WrongKey):
        open_archive(newest, [load_key_file(change.old_kit)])
    with change.site.nodes["a"].client() as client:
        actions = str([record.to_json() for record in client.audit.list(rights=True)])
    assert "add member b at" in actions and "add member c at" in actions
    alerts = _list_alerts(change.site)
    assert ("member_joined", "c") in alerts and ("member_joined", "a") not in alerts


def _check_recovery(change: Change, name: str, secrets: list[str]) -> None:
    confirm = ("--yes", "--confirm-cluster", "prod", "--others-destroyed")
    printed = change.set_up(name, "recover", change.store, "--key-file", change.kit, *confirm)
    change.start(name)
    assert ("heroctl tls ca" in printed) != ("clients see the old CA" in printed)
    assert "this kit lacks" not in printed
    assert identify_member(change.site.nodes[name].raft).key_id == load_key_file(change.kit).key_id
    if name == "installed":  # No backup has the new key yet, so clients may not trust its CA.
        assert "heroctl key finish" in printed
        change.check_secrets_over_tls(name, change.old_kit, secrets)
        change.run(name, "key", "finish", change.kit, "--cut-off-clients")
    change.check_secrets_over_tls(name, change.kit, secrets)
    change.site.stop(name)


def test_machines_that_missed_a_stage_catch_up(change: Change) -> None:
    site = change.site
    change.run("a", "key", "install", change.kit)
    change.restart("a")
    for name, kit in (("b", change.kit), ("c", change.old_kit), ("d", change.kit)):
        change.join(name, kit)
    site.start("c")
    change.start("b")
    site.wait(lambda: site.status("c")["mode"] == "NORMAL", "c has caught up")
    change.wait_for_voters(2)
    refusal = change.run("a", "key", "finish", change.kit, code=Busy.exit_code)
    assert "unfinished: the old key is still in use" in refusal and "new key: c" in refusal
    change.wait_for_voters(2)  # Without the new key, c is not promoted.
    with site.nodes["c"].client() as client, pytest.raises(NotApplied, match="not a voter"):
        client.get("/readyz")

    change.run("c", "key", "install", change.kit)
    change.restart("c")
    change.wait_for_voters(3)
    site.kill("b")
    site.destroy("b")
    change.start("b")  # Its new disk says nothing about the key, so it begins with the newest.
    change.wait_for_voters(3)
    change.append_ca(change.old_kit, "prod")
    change.append_ca(change.kit, "mistyped")  # It has the new key's id, but verifies no node.
    change.use_token("a")
    refusal = change.run("a", "key", "finish", change.kit, code=Busy.exit_code)
    assert "unfinished: the old key is locked out" in refusal
    assert "trusted the new CA: operator" in refusal

    change.start("d")  # It was set up with the old key as the current one.
    change.wait_for_voters(4)
    assert change.get_stage("d") == "retired"

    change.append_ca(change.kit, "prod")
    change.use_token("d")
    assert "refuses the earlier keys" in change.run("a", "key", "finish", change.kit)
    change.use_token("a")
