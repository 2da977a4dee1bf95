"""The Python API answers any argument with a result or with a short error of its own."""

from __future__ import annotations

import inspect
import json
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Actor, Client, ControlPlane, Extension, HeroctlError, Policy, Rule, limits
from heroctl_core.errors import CommandRejected
from heroctl_core.services.backup_records.backup_records import Run
from heroctl_core.state.commands import PutJob
from heroctl_core.state.invariants import find_violations
from tests.harness.fuzzers.hostile_values import HOSTILE, iter_paths, replace_at
from tests.harness.node_kinds import open_node

ADMINISTRATOR = Actor("admin", (Policy("all", (Rule("*", "*", ("*",)),)),))
RULE = {"actions": ["read"], "effect": "deny", "name": "*", "resource": "job"}
NOW_MS = int(time.time() * 1000)
QUESTION = {"action": "read", "resource": "job", "name": "web"}
MESSAGE_CHARACTERS_MAX = limits.REJECTION_CHARACTERS + 300  # with the hint

# Valid arguments of each call. The parameters that are left out are tested too.
CALLS: dict[str, dict[str, Any]] = {
    "jobs.put": {"name": "web", "spec": {"image": "a"}, "labels": {"team": "a"}},
    "jobs.put_command": {"name": "web", "spec": {}},
    "jobs.put_status": {"name": "web", "status": {"running": 1}},
    "jobs.status_command": {"name": "web", "status": {}},
    "jobs.get": {"name": "web"},
    "jobs.list": {"labels": {"team": "a"}},
    "jobs.history": {"name": "web"},
    "jobs.revert": {"name": "web"},
    "jobs.revert_command": {"name": "web"},
    "jobs.expectation": {"name": "web", "revision": 1},
    "jobs.delete": {"name": "missing"},
    "jobs.delete_command": {"name": "missing"},
    "secrets.put": {"name": "db", "value": "hunter2", "metadata": {"owner": "a"}},
    "secrets.get": {"name": "db"},
    "settings.put": {"name": "limit", "value": [1]},
    "ingress.put": {"name": "shop", "host": "a.org", "job": "web", "port": 80},
    "nodes.put": {"name": "n1", "address": "a", "labels": {"a": "b"}, "resources": {"cpu": 1}},
    "nodes.heartbeat": {"name": "n1"},
    "metrics.append": {"series": "cpu", "samples": [[NOW_MS, 1]], "labels": {"a": "b"}},
    "metrics.append_all": {"batch": [["cpu", {}, [[NOW_MS, 1]]]]},
    "metrics.get": {"series": "cpu", "step_ms": 1000},
    "metrics.list": {},
    "metrics.delete": {"series": "missing"},
    "metrics._expire": {"before_ms": 1},
    "acl.policies.put": {"name": "readers", "rules": [RULE]},
    "acl.roles.put": {"name": "shop", "policies": ["readers"]},
    "acl.tokens.put": {"name": "ci", "policies": ["readers"], "roles": ["shop"]},
    "acl.tokens.put_command": {"name": "ci"},
    "acl.tokens.get": {"name": "ci"},
    "acl.tokens.list": {},
    "acl.tokens.delete": {"name": "missing"},
    "acl.authenticate": {"text": "heroctl_a_b"},
    "acl.can": {"token": "ci", **QUESTION},
    "acl.who": QUESTION,
    "audit.list": {},
    "lock": {"name": "invoices", "wait_s": 0},
    "locks.hold": {"name": "leader", "holder": "a"},
    "locks.release": {"name": "leader", "holder": "a"},
    "locks.drop": {"name": "invoices"},
    "task": {"name": "mails", "cron": "0 3 * * *"},
    "tasks.run": {"name": "mails"},
    "tasks.pause": {"name": "mails"},
    "tasks.delete": {"name": "mails"},
    "members.list": {},
    "members.remove": {"member": "missing"},
    "members.transfer_leader": {"to": "missing"},
    "flags.call": {"payload": b"a"},
    "flags.get": {"key": "a"},
    "flags.list": {},
    "transaction": {"parts": [None]},
    "submit": {"command": None},
    "view": {},
    "watch": {},
}
# A request costs more than a call, and the tests of the server cover what JSON can carry.
CLIENT_VALUES = {
    key: HOSTILE[key]
    for key in ("true", "nan", "long text", "deep list", "unprintable integer", "lone surrogate")
}
NOT_IN_CLIENT = {
    *("jobs.status_command", "jobs.revert_command", "metrics._expire", "acl.tokens.put_command"),
    *("acl.authenticate", "acl.who", "audit.list", "members.list", "members.remove"),
    *("members.transfer_leader", "submit", "view"),
}


@pytest.fixture
def plane(node_kind: str, tmp_path: Path) -> Iterator[ControlPlane]:
    flags = Extension("flags", lambda _rows, payload, _stamp: {"a": payload})
    with open_node(node_kind, tmp_path, [flags]) as plane:
        for name, arguments in CALLS.items():
            if name.endswith(".put"):
                attrgetter(name)(plane)(**arguments)
        yield plane


def call_and_clean_up(function: Any, arguments: dict[str, Any]) -> None:
    result = function(**arguments)
    if isinstance(result, Future):
        result.result()
    elif hasattr(result, "__exit__"):
        with result:
            pass


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
def test_control_plane_raises_only_documented_errors(plane: ControlPlane, name: str) -> None:
    assert not (faults := find_faults(plane, name, HOSTILE)), "\n".join(faults)
    assert plane.fault is None
    assert find_violations(plane.view()) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in CALLS if name not in NOT_IN_CLIENT])
def test_client_raises_only_documented_errors(plane: ControlPlane, name: str) -> None:
    with Client(f"unix:{plane.config.node.data_dir}/heroctl.sock") as client:
        assert not (faults := find_faults(client, name, CLIENT_VALUES)), "\n".join(faults)
    assert plane.fault is None


def find_faults(api: ControlPlane | Client, name: str, values: dict[str, Any]) -> list[str]:
    """Try each hostile value as each argument of a call, and describe every improper error."""
    table = api.extensions["flags"]
    function = getattr(table, name[6:]) if name.startswith("flags.") else attrgetter(name)(api)
    parameters = inspect.signature(function).parameters
    arguments = {key: each.default for key, each in parameters.items()} | CALLS[name]
    if "actor" in arguments:
        arguments["actor"] = ADMINISTRATOR  # The operator would skip the permission checks.
    faults = []
    for path in iter_paths(arguments):
        for description, value in values.items():
            try:
                call_and_clean_up(function, replace_at(arguments, path, value))
            except HeroctlError as error:
                text = f"{error.message} {error.hint}"
                is_short = len(text) <= MESSAGE_CHARACTERS_MAX
                is_clean = "\udc80" not in text and "\ud800" not in text and "hunter2" not in text
                if not (is_short and is_clean and error.http_status < 500):
                    faults.append(f"{path} = {description}: {text[:80]!a}")
            except Exception as error:  # noqa: BLE001 - This is what the test looks for.
                faults.append(f"{path} = {description}: {type(error).__name__}")
    return faults


@pytest.mark.parametrize("field", ["name", "source"])
def test_hostile_actor_is_refused_or_recorded(plane: ControlPlane, field: str) -> None:
    for value in HOSTILE.values():
        for is_operator in (True, False):
            given = {"name": "admin", "policies": ADMINISTRATOR.policies, field: value}
            with suppress(CommandRejected):
                plane.settings.put("limit", 1, actor=Actor(**given, operator=is_operator))
    records = plane.audit.list(limit=100)
    assert max(len(record.actor) + len(record.source) for record in records) < 300


@pytest.mark.process
def test_no_payload_depth_overflows_the_stack_of_the_engine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The trial run has a shorter stack than the engine, but must not get a deeper payload through.

    This `apply` reads the revision, and the leader logs its payload as release 0.7.0 does.
    """
    monkeypatch.setattr(
        "heroctl_core.raft.requests.leader_calls.needs_replacement", lambda _: False
    )
    parser = Extension(
        "json", lambda _rows, payload, stamp: {str(stamp.revision): bytes(len(json.loads(payload)))}
    )
    with ControlPlane.open(data_dir=tmp_path, extensions=[parser]) as plane:
        accepted = 0
        refused = 100_000
        while refused - accepted > 1:
            depth = (accepted + refused) // 2
            try:
                plane.extensions["json"].call(b"[" * depth + b"]" * depth)
                accepted = depth
            except CommandRejected:
                refused = depth
        assert accepted > 100
        assert plane.fault is None


def test_backup_error_that_quotes_a_non_utf8_path_is_recorded(plane: ControlPlane) -> None:
    plane.backups._put_run(Run(NOW_MS, NOW_MS, "node-1", "00", error="no space in /srv/\udcff"))
    assert plane.backups.runs()[0].error == "no space in /srv/\\udcff"


def test_encoded_setting_is_not_taken_for_a_job_spec(plane: ControlPlane) -> None:
    setting: Any = plane.settings.put_command("limit", [1])
    with pytest.raises(CommandRejected, match="spec of job web is not encoded as"):
        plane.submit(PutJob("web", setting.value, {}))
    with pytest.raises(CommandRejected, match="spec of job web is not encoded as"):
        plane.transaction([setting, PutJob("web", setting.value, {})])


def test_changed_copy_of_a_built_command_is_checked_again(plane: ControlPlane) -> None:
    built: Any = plane.settings.put_command("limit", [1])
    changed = replace(built, name="other", value=b"\xc1")
    with pytest.raises(CommandRejected, match="value of setting other is not encoded as"):
        plane.submit(changed)
    with pytest.raises(CommandRejected, match="value of setting other is not encoded as"):
        plane.transaction([built, changed])


def test_document_of_a_built_command_is_not_decoded_again(
    plane: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_core.services.payloads.is_canonical_json", lambda _: False)
    plane.nodes.put("n9", address="10.0.0.9")
    plane.nodes.put_status("n9", {"load": 1})
    plane.jobs.put("api", {"image": "a"})
    plane.jobs.put_status("api", {"running": 1})
    setting = plane.settings.put_command("limit", [1])
    plane.transaction([setting, plane.jobs.expectation("absent", 0)])


def test_lone_expectation_is_refused(plane: ControlPlane) -> None:
    """Release 0.5.0 wrote it to the log, where it stopped every node."""
    expectation: Any = plane.jobs.expectation("web", 1)
    with pytest.raises(CommandRejected, match="only valid as a part of a transaction"):
        plane.submit(expectation)


def test_expectation_of_an_unsupported_table_is_refused(plane: ControlPlane) -> None:
    with pytest.raises(CommandRejected, match="operation 1: an expectation must be"):
        plane.transaction([plane.acl.roles.expectation("shop", 1)], actor=ADMINISTRATOR)
