"""A key change on real nodes, with a killed node, a new member and a total loss at each stage."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import Busy, NotApplied, Unreachable, WrongKey
from heroctl_core.node.restores.probing import identify_member
from heroctl_core.snapshot.archive import open_archive
from tests.harness.operators.key_change import MEMBERS, KeyChange
from tests.harness.sites.empty_site import EmptySite, find_loopback_addresses

pytestmark = pytest.mark.long

STAGES = ("installed", "in_use", "retired", "done")


@pytest.fixture
def change(tmp_path: Path) -> Iterator[KeyChange]:
    with EmptySite(
        tmp_path,
        find_loopback_addresses(*MEMBERS, "d", *STAGES, *(f"joins-{stage}" for stage in STAGES)),
    ) as site:
        change = KeyChange(site)
        change.create_cluster()
        yield change


def test_each_stage_survives_a_killed_node_and_a_total_loss(change: KeyChange) -> None:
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


def _list_alerts(site: EmptySite) -> set[tuple[str, str]]:
    return {(alert["name"], alert["subject"]) for alert in site.status("a")["alerts"]}


def _check_join(change: KeyChange, name: str, stage: str) -> None:
    change.join(name, change.kit)
    change.start(name)
    change.wait_for_voters(4)
    change.site.wait(lambda: change.get_stage(name) == stage, f"{name} is at stage {stage}")
    change.site.stop(name)
    with change.site.nodes["a"].client() as client:
        client.members.remove(name)


def _check_old_key_is_locked_out(change: KeyChange) -> None:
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


def _check_recovery(change: KeyChange, name: str, secrets: list[str]) -> None:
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


def test_machines_that_missed_a_stage_catch_up(change: KeyChange) -> None:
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
