"""Revoked tokens stay refused after every kind of restore, unless the caller revives them."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import heroctl_core
from heroctl_core import Client, ControlPlane
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import Conflict, Denied
from heroctl_core.recovery.applying.online_target import RunningClusterTarget
from tests.harness.operators.operated_site import CLUSTER, YES, OperatedSite, SiteMachine
from tests.harness.polling import wait


@pytest.fixture
def node(tmp_path: Path) -> Iterator[SiteMachine]:
    with closing(OperatedSite(tmp_path)) as site:
        yield site.create_cluster()


@pytest.fixture
def plane(tmp_path: Path) -> Iterator[ControlPlane]:
    """Open a node with the token `leaked`, which saved.tar.gz has too."""
    generate_key_file(tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=tmp_path / "key") as opened:
        opened.acl.tokens.put("leaked")
        opened.snapshot.save(tmp_path / "saved.tar.gz")
        yield opened


def is_accepted(node: SiteMachine, token: str) -> bool:
    wait(lambda: node.get("/v1/status")["is_ready"])
    ca_file = node.directory / "ca.crt"
    ca_file.write_text(node.must("tls", "ca"))
    with Client([f"https://{node.api_address}"], token=token, ca_file=ca_file) as client:
        try:
            client.get("/v1/secrets")
        except Denied:
            return False
    return True


def list_tokens(plane: ControlPlane) -> list[str]:
    return [token.name for token in plane.acl.tokens.list()]


@pytest.mark.parametrize("route", ["online", "file", "point", "recover"])
def test_reset_outlasts_a_restore_which_prints_how_to_get_a_new_token(
    node: SiteMachine, tmp_path: Path, route: str
) -> None:
    leaked = node.must("acl", "bootstrap").strip()
    node.write("second")
    archive = tmp_path / "saved.tar.gz"
    node.must("snapshot", "save", archive)
    point = ("--before", node.get("/v1/status")["revision"] + 1)
    intruders = node.must("acl", "reset", "--yes").strip()
    node.write("third")
    if route != "online":
        node.discard_data()
    command = {
        "online": ("snapshot", "restore", archive, "--online"),
        "file": ("snapshot", "restore", archive),
        "point": ("snapshot", "restore", *point),
        "recover": (*node.recover_command, *point),
    }[route]
    if route == "point":  # An empty directory has no shared configuration.
        storage = {"type": "local", "path": str(node.site.store)}
        node.edit_config(backup={"encryption_key_file": str(node.key_file), "storage": storage})
    report = json.loads(node.must(*command, *YES, "-o", "json"))
    assert report["revoked"] == {"operator": "replaced"}
    node.start()
    assert not is_accepted(node, leaked) and not is_accepted(node, intruders)
    [step] = [step for step in report["next_steps"] if "no administrator" in step]
    printed = node.must(*shlex.split(step.partition("heroctl ")[2]))
    [new] = [word for word in printed.split() if word.startswith("heroctl_")]
    assert is_accepted(node, new)


def test_client_revives_a_token_only_on_request(node: SiteMachine, tmp_path: Path) -> None:
    archive = tmp_path / "saved.tar.gz"
    with node.connect() as client:
        client.acl.tokens.put("deleted")
        client.snapshot.save(archive)
        client.acl.tokens.delete("deleted")
        client.snapshot.restore(archive, confirm_cluster=CLUSTER)
        assert client.acl.tokens.list() == []
        client.snapshot.restore(archive, confirm_cluster=CLUSTER, revive_tokens=True)
        assert [token.name for token in client.acl.tokens.list()] == ["deleted"]


def test_plan_is_void_after_a_revocation(node: SiteMachine) -> None:
    with node.connect() as client:
        client.acl.tokens.put("leaked")
        node.must("backup", "run")
        path = f"/v1/backup/restore/{node.site.list_snapshots()[-1].name}"
        query = {"confirm_cluster": CLUSTER}
        post = partial(client.request, "POST", path, body={})
        plan = post(query={**query, "dry_run": True}).body
        client.acl.tokens.delete("leaked")
        with pytest.raises(Conflict, match="since this plan was made"):
            post(query={**query, "plan": plan["restore_id"]})
        assert post(query=query).body["revoked"] == {"leaked": "deleted"}


def test_revocation_during_a_restore_stops_it(
    plane: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plane.settings.put("later", 1)
    cluster = plane.config.cluster.name
    with monkeypatch.context() as patch, pytest.raises(Conflict, match="leaked was revoked"):
        patch.setattr(RunningClusterTarget, "publish", lambda *_: plane.acl.tokens.delete("leaked"))
        plane.snapshot.restore(tmp_path / "saved.tar.gz", confirm_cluster=cluster)
    assert plane.settings.get("later").value == 1
    plane.snapshot.restore(tmp_path / "saved.tar.gz", confirm_cluster=cluster)
    assert list_tokens(plane) == []


def test_python_revives_a_token_only_on_request(plane: ControlPlane, tmp_path: Path) -> None:
    archive = tmp_path / "saved.tar.gz"
    cluster = plane.config.cluster.name
    plane.acl.tokens.delete("leaked")
    plane.snapshot.restore(archive, confirm_cluster=cluster, revive_tokens=True)
    plane.acl.tokens.delete("leaked")
    plane.close()
    files: dict[str, Any] = {"data_dir": tmp_path / "data", "key_file": tmp_path / "key"}
    for revive, expected in ((False, []), (True, ["leaked"])):
        heroctl_core.restore(archive, **files, confirm_cluster=cluster, revive_tokens=revive)
        with ControlPlane.open(**files) as restored:
            assert list_tokens(restored) == expected
