"""Access control: rule evaluation, policies, and the permission check of every call."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.errors import CommandRejected
from heroctl_core.services.access_control.authorization import OPERATOR, Actor, Policy, Rule
from heroctl_core.services.access_control.tokens import derive_accessor
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.acl_commands import (
    Bootstrap,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    PutPolicy,
    PutRole,
    PutToken,
)
from heroctl_core.state.cluster_commands import (
    AbortRestore,
    CommitRestore,
    DeleteBackupRecord,
    PutBackupRecord,
    PutSharedConfig,
    RemoveMember,
    SaveSnapshot,
    StageEmptyRows,
    StageRows,
    TransferLeader,
)
from heroctl_core.state.command_kinds import KINDS, Command, to_operation
from heroctl_core.state.commands import (
    AppendMetrics,
    CallExtension,
    ClaimIngress,
    CloseKeyring,
    CommitEffects,
    DeleteIngress,
    DeleteJob,
    DeleteMetrics,
    DeleteNode,
    DeletePrefixOfSecrets,
    DeletePrefixOfSettings,
    DeleteSecret,
    DeleteSetting,
    DeleteTask,
    Expectation,
    ExpireMetrics,
    ExpireNode,
    NoteTask,
    PutIngress,
    PutJob,
    PutJobStatus,
    PutKeyring,
    PutNode,
    PutNodeState,
    PutNodeStatus,
    PutSecret,
    PutSecretValue,
    PutSetting,
    PutTask,
    ResealSecret,
    RestoreRow,
    RevertJob,
    RevertSecret,
    RevertSetting,
    StageChanges,
    Transaction,
)
from heroctl_core.state.lock_commands import BreakLock, DropLocks, HoldLock, ReleaseLock, TakeLock
from heroctl_core.tasks.records import TaskRecord
from tests.harness.clock import ManualClock

NOBODY = Actor("nobody")
ROUTE = {"host": "shop.example.org", "job": "web", "path": "/", "port": 80, "tls": True}
TASK_RECORD = TaskRecord("0 3 * * *", "UTC", 1, 1).to_bytes()


def actor(*rules: Rule) -> Actor:
    return Actor("ci", (Policy("p", rules),))


@pytest.mark.parametrize(
    ("rules", "allowed"),
    [
        ([], False),
        ([Rule("job", "web-1", ("read",))], True),
        ([Rule("job", "web-*", ("read", "write"))], True),
        ([Rule("*", "*", ("*",))], True),
        ([Rule("job", "web-?", ("*",))], True),
        ([Rule("job", "web-[0-9]", ("read",))], True),
        ([Rule("job", "WEB-1", ("read",))], False),
        ([Rule("job", "web", ("read",))], False),
        ([Rule("secret", "*", ("read",))], False),
        ([Rule("job", "*", ("write", "list", "delete"))], False),
        ([Rule("*", "*", ("*",)), Rule("job", "web-1", ("read",), "deny")], False),
        ([Rule("job", "web-1", ("read",), "deny"), Rule("*", "*", ("*",))], False),
        ([Rule("*", "*", ("*",)), Rule("job", "web-1", ("write",), "deny")], True),
        ([Rule("job", "web-1", ("read",), "deny")], False),
    ],
)
def test_access_needs_one_allow_and_no_deny(rules: list[Rule], allowed: bool) -> None:
    assert actor(*rules).may("read", "job", "web-1") is allowed
    split = Actor("ci", tuple(Policy(str(i), (rule,)) for i, rule in enumerate(rules)))
    assert split.may("read", "job", "web-1") is allowed


def test_actor_with_a_deny_rule_does_not_see_all_rows() -> None:
    """Otherwise counts and alerts would reveal the denied rows."""
    allow = Rule("job", "*", ("read",))
    deny = Rule("job", "payroll", ("read",), "deny")
    assert actor(allow).sees_all("job")
    assert not actor(allow, deny).sees_all("job")


def test_local_operator_needs_no_policy() -> None:
    assert OPERATOR.may("restore", "snapshot", "*")
    OPERATOR.check("delete", "acl", "operator")


COMMANDS: list[tuple[Command, str, str, str]] = [
    (PutJob("web", b"\x80", {}), "write", "job", "web"),
    (DeleteJob("web"), "delete", "job", "web"),
    (PutJobStatus("web", b"\x80"), "status", "job", "web"),
    (RevertJob("web"), "write", "job", "web"),
    (PutNodeState("n1", "ready"), "status", "node", "n1"),
    (PutNodeStatus("n1", b"\x80"), "run", "node", "n1"),
    (ExpireNode("n1", 1), "delete", "node", "n1"),
    (PutBackupRecord("key/1", b"\x80"), "write", "backup", "key/1"),
    (DeleteBackupRecord("run/1"), "delete", "backup", "run/1"),
    (CallExtension("flags", 1, b"x"), "write", "extension", "flags"),
    (PutSecret("db", b"s", {}), "write", "secret", "db"),
    (PutSecretValue("db", b"s"), "write", "secret", "db"),
    (DeleteSecret("db"), "delete", "secret", "db"),
    (RevertSecret("db"), "write", "secret", "db"),
    (PutSetting("a", b"s"), "write", "setting", "a"),
    (DeleteSetting("a"), "delete", "setting", "a"),
    (RevertSetting("a"), "write", "setting", "a"),
    (ResealSecret("db", []), "write", "operator", "db"),
    (TakeLock("a", bytes(16), "web-1", 15_000), "write", "lock", "a"),
    (HoldLock("a", bytes(16), "db-1", 5_000), "write", "lock", "a"),
    (ReleaseLock("a", "db-1"), "write", "lock", "a"),
    (DropLocks([["a", bytes(16)]]), "write", "lock", "a"),
    (BreakLock("a"), "write", "lock", "a"),
    (PutPolicy("ci", []), "write", "acl", "ci"),
    (DeletePolicy("ci"), "delete", "acl", "ci"),
    (PutToken("t1", "bot", b"h" * 32, []), "write", "acl", "bot"),
    (DeleteToken("t1"), "delete", "acl", "t1"),
    (PutIngress("shop", ROUTE), "write", "ingress", "shop"),
    (DeleteIngress("shop"), "delete", "ingress", "shop"),
    (PutNode("n1", "a", {}, {}), "write", "node", "n1"),
    (DeleteNode("n1"), "delete", "node", "n1"),
    (AppendMetrics([["cpu", {}, [[1, 1]]]]), "write", "metrics", "cpu"),
    (ExpireMetrics(1), "delete", "metrics", "*"),
    (PutKeyring(b"k"), "write", "operator", "*"),
    (CloseKeyring(b"k", b"1"), "write", "operator", "*"),
    (DeleteMetrics("cpu", {}), "delete", "metrics", "cpu"),
    (PutTask("mails", TASK_RECORD), "write", "task", "mails"),
    (NoteTask("mails", TASK_RECORD), "write", "task", "mails"),
    (DeleteTask("mails"), "delete", "task", "mails"),
    (PutRole("ops", []), "write", "acl", "ops"),
    (DeleteRole("ops"), "delete", "acl", "ops"),
    (Bootstrap("t1", b"h" * 32), "*", "*", "*"),
    (PutSharedConfig("settings", b"sealed"), "*", "*", "*"),
    (SaveSnapshot("n1"), "save", "snapshot", "*"),
    (StageRows("r", "jobs", []), "restore", "snapshot", "*"),
    (StageEmptyRows("r", "ext-flags", []), "restore", "snapshot", "*"),
    (CommitRestore("r", 1, 1, {}), "restore", "snapshot", "*"),
    (AbortRestore("r"), "restore", "snapshot", "*"),
    (RemoveMember("n1"), "delete", "operator", "n1"),
    (TransferLeader("n1"), "write", "operator", "n1"),
    (Transaction([to_operation(PutJob("web", b"\x80", {}))]), "write", "job", "web"),
    (Transaction([to_operation(Expectation("nodes", "n1", 0))]), "read", "node", "n1"),
]


def test_every_command_kind_has_a_permission_case() -> None:
    built_by_nodes = {ClaimIngress, CommitEffects, StageChanges}
    needs_two = {RestoreRow}  # See tests/unit/server/test_row_operations.py.
    by_prefix = {DeletePrefixOfSecrets, DeletePrefixOfSettings}  # See resources/test_prefixes.py.
    covered = {type(command) for command, *_ in COMMANDS}
    assert covered == set(KINDS.values()) - built_by_nodes - needs_two - by_prefix


def test_submit_refuses_ready_made_effects_even_from_the_operator(catalogue: Catalogue) -> None:
    effects = CommitEffects("flags", 1, [["a", b"1"]], None, None, [], None, 0, None, b"", 0)
    with pytest.raises(CommandRejected, match="only the `apply` function"):
        catalogue.submit(effects)
    with pytest.raises(CommandRejected, match="only the `apply` function"):
        catalogue.submit(StageChanges(0, [["a", b"1"]]))


@pytest.mark.parametrize(("command", "action", "resource", "name"), COMMANDS)
def test_submit_requires_exactly_the_permission_of_the_command(
    catalogue: Catalogue, command: Command, action: str, resource: str, name: str
) -> None:
    with pytest.raises(CommandRejected) as caught:
        catalogue.submit(command, NOBODY)
    assert caught.value.reason == "denied"
    assert caught.value.message == f"nobody may not {action} {resource} {name}"
    all_but = actor(Rule("*", "*", ("*",)), Rule(resource, name, (action,), "deny"))
    with pytest.raises(CommandRejected):
        catalogue.submit(command, all_but)
    for_job = [Rule("job", "web", ("write",))] if isinstance(command, PutIngress) else []
    catalogue.submit(command, actor(Rule(resource, name, (action,)), *for_job)).result()


def test_metrics_batch_needs_permission_for_every_series(catalogue: Catalogue) -> None:
    command = AppendMetrics([["cpu", {}, [[1, 1]]], ["mem", {}, [[1, 1]]]])
    with pytest.raises(CommandRejected, match="may not write metrics mem"):
        catalogue.submit(command, actor(Rule("metrics", "cpu", ("write",))))


def test_actor_without_policies_is_denied_every_call(catalogue: Catalogue) -> None:
    """The denial comes before the existence check."""
    c = catalogue
    calls = [
        lambda: c.jobs.put("web", {}, actor=NOBODY),
        lambda: c.jobs.get("web", actor=NOBODY),
        lambda: c.jobs.list(actor=NOBODY),
        lambda: c.jobs.delete("web", actor=NOBODY),
        lambda: c.secrets.put("db", b"x", actor=NOBODY),
        lambda: c.secrets.get("db", actor=NOBODY),
        lambda: c.secrets.list(actor=NOBODY),
        lambda: c.secrets.delete("db", actor=NOBODY),
        lambda: c.ingress.put("s", host="h", job="web", port=1, actor=NOBODY),
        lambda: c.ingress.get("s", actor=NOBODY),
        lambda: c.ingress.list(actor=NOBODY),
        lambda: c.ingress.delete("s", actor=NOBODY),
        lambda: c.nodes.put("n", address="a", actor=NOBODY),
        lambda: c.nodes.get("n", actor=NOBODY),
        lambda: c.nodes.heartbeat("n", actor=NOBODY),
        lambda: c.nodes.list(actor=NOBODY),
        lambda: c.nodes.delete("n", actor=NOBODY),
        lambda: c.metrics.append("cpu", [(1, 1)], actor=NOBODY),
        lambda: c.metrics.get("cpu", actor=NOBODY),
        lambda: c.metrics.list(actor=NOBODY),
        lambda: c.metrics.delete("cpu", actor=NOBODY),
        lambda: c.submit(ExpireMetrics(1), NOBODY),
        lambda: c.acl.put_policy("p", [], actor=NOBODY),
        lambda: c.acl.get_policy("p", actor=NOBODY),
        lambda: c.acl.list_policies(actor=NOBODY),
        lambda: c.acl.delete_policy("p", actor=NOBODY),
        lambda: c.acl.put_token("t", [], actor=NOBODY),
        lambda: c.acl.get_token("t", actor=NOBODY),
        lambda: c.acl.list_tokens(actor=NOBODY),
        lambda: c.acl.delete_token("t", actor=NOBODY),
        lambda: c.acl.bootstrap(actor=NOBODY),
    ]
    for i, call in enumerate(calls):
        with pytest.raises(CommandRejected) as caught:
            call()
        assert caught.value.reason == "denied", i


def test_list_filters_hidden_rows_before_applying_the_limit(catalogue: Catalogue) -> None:
    for name in ("api", "web-1", "web-2", "web-3"):
        catalogue.jobs.put(name, {})
    reader = actor(Rule("job", "web-*", ("read",)), Rule("job", "web-2", ("*",), "deny"))
    assert [job.name for job in catalogue.jobs.list(actor=reader)] == ["web-1", "web-3"]
    assert [job.name for job in catalogue.jobs.list(actor=reader, limit=2)] == ["web-1", "web-3"]
    lister = actor(Rule("secret", "*", ("list",)))
    catalogue.secrets.put("db", b"x")
    assert [secret.name for secret in catalogue.secrets.list(actor=lister)] == ["db"]
    with pytest.raises(CommandRejected):
        catalogue.secrets.get("db", actor=lister)


@pytest.mark.parametrize(
    "resource", ["job", "secret", "ingress", "node", "metrics", "policy", "token"]
)
def test_every_kind_of_list_omits_denied_rows(
    catalogue: Catalogue, clock: ManualClock, resource: str
) -> None:
    c = catalogue
    c.jobs.put("used", {})
    for name in ("hidden", "shown"):
        c.jobs.put(name, {})
        c.secrets.put(name, b"x")
        c.ingress.put(name, host=f"{name}.example.org", job="used", port=80)
        c.nodes.put(name, address="a")
        c.metrics.append(name, [(clock.time_ms(), 1.0)])
        c.acl.put_policy(name, [])
        c.acl.put_token(name, [])
    acl_resource = "acl" if resource in ("policy", "token") else resource
    reader = actor(
        Rule(acl_resource, "*", ("list", "read")), Rule(acl_resource, "hidden", ("*",), "deny")
    )
    lists: dict[str, Any] = {
        "job": c.jobs.list, "secret": c.secrets.list, "ingress": c.ingress.list,
        "node": c.nodes.list, "metrics": c.metrics.list,
        "policy": c.acl.list_policies, "token": c.acl.list_tokens,
    }  # fmt: skip
    shown = {getattr(item, "name", None) or item.series for item in lists[resource](actor=reader)}
    assert shown - {"used"} == {"shown"}


def test_policy_round_trips_with_allow_as_the_default_effect(catalogue: Catalogue) -> None:
    rules = [
        {"resource": "job", "name": "web-*", "actions": ["write", "read"]},
        Rule("job", "web-9", ("*",), "deny"),
    ]
    catalogue.acl.put_policy("ci", rules)
    policy = catalogue.acl.get_policy("ci")
    assert policy.rules == (
        Rule("job", "web-*", ("read", "write"), "allow"),
        Rule("job", "web-9", ("*",), "deny"),
    )
    assert policy.to_json()["rules"][1]["effect"] == "deny"
    catalogue.acl.put_policy("ops", [])
    assert [item.name for item in catalogue.acl.list_policies()] == ["ci", "ops"]
    assert [item.name for item in catalogue.acl.list_policies(after="ci")] == ["ops"]
    catalogue.acl.delete_policy("ci")
    assert [item.name for item in catalogue.acl.list_policies("o")] == ["ops"]


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        ("*", "rules of policy ci must be a list"),
        (None, "rules of policy ci must be a list"),
        ([3], "policy ci, rule 1 is a number, not a map"),
        ([{"resource": "job"}], "policy ci, rule 1 must have the fields"),
        ([{"resource": "job", "names": "*"}], "policy ci, rule 1 has the unknown field names"),
    ],
)
def test_malformed_rules_are_rejected(catalogue: Catalogue, rules: Any, message: str) -> None:
    """A typo must not become a rule that matches nothing."""
    with pytest.raises(CommandRejected) as caught:
        catalogue.acl.put_policy("ci", rules)
    assert caught.value.reason == "invalid"
    assert caught.value.message.startswith(message)


def test_token_deletion_by_accessor_is_authorized_by_name(catalogue: Catalogue) -> None:
    catalogue.acl.put_token("bot", [])
    command = DeleteToken(derive_accessor("bot"))
    with pytest.raises(CommandRejected, match="ci may not delete acl bot"):
        catalogue.submit(command, actor(Rule("acl", "other", ("*",))))
    catalogue.submit(command, actor(Rule("acl", "bot", ("delete",)))).result()


@pytest.mark.parametrize(
    ("resource", "action"), [("job", "save"), ("snapshot", "write"), ("secret", "status")]
)
def test_deny_rule_for_a_nonexistent_action_is_rejected(
    catalogue: Catalogue, resource: str, action: str
) -> None:
    """An operator who denies `write` on `snapshot` would wrongly believe that it has an effect."""
    rule = {"resource": resource, "name": "*", "actions": ["read", action], "effect": "deny"}
    catalogue.acl.put_policy("ci", [{**rule, "effect": "allow"}])
    with pytest.raises(CommandRejected, match=f"rule 1: {resource} has no action {action}; allow"):
        catalogue.acl.put_policy("ops", [rule])
    catalogue.acl.put_policy("ops", [{**rule, "resource": "*"}])
