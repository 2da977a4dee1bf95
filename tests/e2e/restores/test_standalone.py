"""A restored standalone node writes to its destination only once it is confirmed."""

from __future__ import annotations

import re
import shlex
import shutil
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import (
    ControlPlane,
    RecoveryError,
    Unreachable,
    connect,
    generate_key_file,
    restore,
)
from heroctl_core.node.restores import confirmation
from heroctl_core.raft.datadir.checks import RECEIPT_FILE, read_receipt
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.identity import write_json
from tests.harness.forked import run_command
from tests.harness.polling import wait
from tests.harness.worker_nodes import stop_node

pytestmark = pytest.mark.process

CONFIRM = ("--yes", "--confirm-cluster", "heroctl")
DECLARE = ("cluster", "resume", "--others-destroyed", "--data-dir")
KEY: dict[str, Any] = {"key_file": "cluster.key"}
SERVICE: dict[str, Any] = {**KEY, "backup": "far"}


@pytest.fixture(autouse=True)
def _production(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", 0.05)
    generate_key_file("cluster.key")
    Path("far").mkdir()
    with ControlPlane.open(data_dir="production", **SERVICE) as node:
        node.settings.put("owner", "production")
        node.snapshot.save("saved.tar.gz")
        node.backups.run()


def heroctl(*argv: object, code: int = 0) -> str:
    done = run_command(*argv)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def recover(data_dir: str, *options: str) -> None:
    source = ("recover", Path("far").resolve(), "--key-file", "cluster.key")
    heroctl(*source, "--data-dir", data_dir, *CONFIRM, *options)


def list_stored() -> list[Path]:
    return sorted(Path("far").rglob("*"))


def follow(hint: str | None) -> None:
    found = re.search(r"run: heroctl ([^;]+)", hint or "")
    assert found, hint
    heroctl(*shlex.split(found[1]))


def check_is_backed_up(data_dir: str) -> None:
    """Check that a write of the service in `data_dir` survives the loss of that directory."""
    with ControlPlane.open(data_dir=data_dir, **SERVICE) as node:
        wait(lambda: node.status().raft.fencing == "serving")
        node.settings.put("owner", data_dir)
        node.backups.run()
    recover("check", "--rehearsal")
    with ControlPlane.open(data_dir="check", **KEY) as node:
        assert node.settings.get("owner").value == data_dir


@pytest.mark.parametrize("recovers", [False, True])
def test_open_refuses_until_the_printed_command_has_run(recovers: bool) -> None:
    recover("new disk")
    stored = list_stored()
    for _ in range(2):  # A refused start must not count as a run.
        with pytest.raises(RecoveryError, match="was restored") as refusal:
            ControlPlane.open(data_dir="new disk", recover=recovers, **SERVICE)
    assert list_stored() == stored
    follow(refusal.value.hint)
    check_is_backed_up("new disk")


def test_connect_refuses_until_the_printed_command_has_run(request: pytest.FixtureRequest) -> None:
    request.addfinalizer(partial(stop_node, Path("copy").absolute()))
    restore("saved.tar.gz", data_dir="copy", confirm_cluster="heroctl", **KEY)
    with pytest.raises(RecoveryError, match="was restored") as refusal:
        connect(data_dir="copy", **SERVICE)
    follow(refusal.value.hint)
    # For a moment, `connect` repeats the error instead of starting the node again.
    with wait(lambda: connect(data_dir="copy", **SERVICE)) as client:
        wait(lambda: client.get("/v1/status").body["fencing"] == "serving")


def test_second_restore_does_not_confirm_a_copy() -> None:
    recover("copy")
    restore("saved.tar.gz", data_dir="copy", confirm_cluster="heroctl", **KEY)
    with pytest.raises(RecoveryError, match="was restored"):
        ControlPlane.open(data_dir="copy", **SERVICE)


def test_rehearsal_needs_no_declaration_and_stores_nothing() -> None:
    recover("trial", "--rehearsal")
    stored = list_stored()
    with ControlPlane.open(data_dir="trial", **SERVICE) as node:
        node.settings.put("owner", "trial")
    assert list_stored() == stored


@pytest.mark.parametrize("is_online", [False, True])
def test_service_that_restores_its_own_directory_keeps_backing_up(is_online: bool) -> None:
    if is_online:
        with ControlPlane.open(data_dir="production", **SERVICE) as node:
            node.snapshot.restore("saved.tar.gz", confirm_cluster="heroctl")
    else:
        restore("saved.tar.gz", data_dir="production", confirm_cluster="heroctl", **KEY)
    check_is_backed_up("production")


@pytest.mark.parametrize("is_restored_again", [False, True])
def test_copy_that_has_run_without_backups_still_needs_the_declaration(
    is_restored_again: bool,
) -> None:
    recover("trial")
    ControlPlane.open(data_dir="trial", **KEY).close()
    directory = DataDirectory.open_existing(Path("trial"))
    directory.write_marker("locks", {"remaining_s": 0.0, "confirmed_ms": 0})  # A longer run does.
    directory.close()
    if is_restored_again:
        restore("saved.tar.gz", data_dir="trial", confirm_cluster="heroctl", **KEY)
    stored = list_stored()
    with pytest.raises(RecoveryError, match="was restored") as refusal:
        ControlPlane.open(data_dir="trial", **SERVICE)
    assert list_stored() == stored
    follow(refusal.value.hint)
    check_is_backed_up("trial")


def test_first_printed_step_declares_the_old_node_destroyed() -> None:
    source = ("recover", Path("far").resolve(), "--key-file", "cluster.key", "--data-dir", "new")
    (command,) = re.findall(r"next:\n.*?: heroctl (.*)", heroctl(*source, *CONFIRM))
    heroctl(*command.replace("DIR", "new").split())
    check_is_backed_up("new")


def test_restore_of_a_file_reads_revocations_at_the_destination_of_the_kit() -> None:
    with ControlPlane.open(data_dir="production", **SERVICE) as node:
        node.acl.policies.put("jobs", [{"resource": "job", "name": "*", "actions": ["read"]}])
        for name in ("intruder", "ci"):
            node.acl.tokens.put(name, ["jobs"])
        node.snapshot.save("tokens.tar.gz")
        node.acl.tokens.delete("intruder")
        node.backups.run()
    assert not run_command("key", "kit", "kit", env={"HEROCTL_DATA_DIR": "production"}).returncode
    heroctl(
        "snapshot", "restore", "tokens.tar.gz", "--data-dir", "new", "--key-file", "kit", *CONFIRM
    )
    with ControlPlane.open(data_dir="new", **KEY) as node:
        assert [token.name for token in node.acl.tokens.list()] == ["ci"]


def recover_as_previous_release(data_dir: str) -> None:
    """Release 0.12.0 recorded `others_destroyed` only if it was true."""
    recover(data_dir)
    receipt = read_receipt(Path(data_dir))
    del receipt["others_destroyed"]
    write_json(Path(data_dir, RECEIPT_FILE), receipt)


def test_node_that_has_already_run_stays_confirmed_across_a_restore() -> None:
    recover_as_previous_release("old")
    ControlPlane.open(data_dir="old", **KEY).close()
    ControlPlane.open(data_dir="old", **SERVICE).close()
    restore("saved.tar.gz", data_dir="old", confirm_cluster="heroctl", **KEY)
    check_is_backed_up("old")


def test_node_whose_pause_of_locks_has_begun_stays_confirmed_across_a_restore() -> None:
    """Release 0.12.0 has recorded the confirmation of a standalone node only in that way."""
    recover_as_previous_release("old")
    directory = DataDirectory.open_existing(Path("old"))
    directory.write_marker("locks", {"remaining_s": 0.0, "confirmed_ms": 0})
    directory.close()
    restore("saved.tar.gz", data_dir="old", confirm_cluster="heroctl", **KEY)
    check_is_backed_up("old")


def open_beside_abandoned_claim() -> ControlPlane:
    """Return a declared node in `second` that the claim of a discarded recovery holds back."""
    recover("first", "--others-destroyed", "--paused")
    with ControlPlane.open(data_dir="first", **SERVICE) as node:
        wait(lambda: node.status().raft.fencing == "serving")
    shutil.rmtree("first")
    recover("second", "--others-destroyed")
    node = ControlPlane.open(data_dir="second", **SERVICE)
    wait(lambda: "has claimed" in "".join(node.status().raft.warnings))
    return node


def test_running_node_that_cannot_confirm_itself_serves_the_socket() -> None:
    with open_beside_abandoned_claim():
        heroctl(*DECLARE, "second")
    check_is_backed_up("second")


def test_repeated_declaration_overrides_an_abandoned_claim_at_the_next_start() -> None:
    open_beside_abandoned_claim().close()
    heroctl(*DECLARE, "second")
    check_is_backed_up("second")


@pytest.mark.parametrize("data_dir", ["production", "missing"])
def test_declaration_fails_for_a_stopped_node_without_a_restore(data_dir: str) -> None:
    heroctl(*DECLARE, data_dir, code=Unreachable.exit_code)
