"""Rights: rules, tokens, the first token, and that every call checks them."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.catalogue.access_control.authorization import OPERATOR, Actor, Policy, Rule
from heroctl_core.catalogue.access_control.tokens import derive_accessor
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import CommandRejected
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
    CloseKeyring,
    DeleteIngress,
    DeleteJob,
    DeleteMetrics,
    DeleteNode,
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
    PutSecret,
    PutSetting,
    PutTask,
    ResealSecret,
    RevertJob,
    RevertSecret,
    RevertSetting,
    Transaction,
)
from heroctl_core.state.lock_commands import BreakLock, DropLocks, TakeLock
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
def test_rules_decide(rules: list[Rule], allowed: bool) -> None:
    """Reading job web-1: one allow is needed, one deny is enough against all allows."""
    assert actor(*rules).may("read", "job", "web-1") is allowed
    split = Actor("ci", tuple(Policy(str(i), (rule,)) for i, rule in enumerate(rules)))
    assert split.may("read", "job", "web-1") is allowed


def test_an_operator_may_everything() -> None:
    """The operator of the machine needs no policy."""
    assert OPERATOR.may("restore", "snapshot", "*")
    OPERATOR.check("delete", "acl", "operator")


COMMANDS: list[tuple[Command, str, str, str]] = [
    (PutJob("web", b"\x80", {}), "write", "job", "web"),
    (DeleteJob("web"), "delete", "job", "web"),
    (PutJobStatus("web", b"\x80"), "status", "job", "web"),
    (RevertJob("web"), "write", "job", "web"),
    (PutNodeState("n1", "ready"), "status", "node", "n1"),
    (ExpireNode("n1", 1), "delete", "node", "n1"),
    (PutBackupRecord("key/1", b"\x80"), "write", "backup", "key/1"),
    (DeleteBackupRecord("run/1"), "delete", "backup", "run/1"),
    (CallExtension("flags", 1, b"x"), "write", "extension", "flags"),
    (PutSecret("db", b"s", {}), "write", "secret", "db"),
    (DeleteSecret("db"), "delete", "secret", "db"),
    (RevertSecret("db"), "write", "secret", "db"),
    (PutSetting("a", b"s"), "write", "setting", "a"),
    (DeleteSetting("a"), "delete", "setting", "a"),
    (RevertSetting("a"), "write", "setting", "a"),
    (ResealSecret("db", []), "write", "operator", "db"),
    (TakeLock("a", bytes(16), "web-1", 15_000), "write", "lock", "a"),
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


def test_every_command_is_in_the_table() -> None:
    """No kind of command is without a right."""
    assert {type(command) for command, *_ in COMMANDS} == set(KINDS.values())


@pytest.mark.parametrize(("command", "action", "resource", "name"), COMMANDS)
def test_submit_checks_the_right_of_each_command(
    catalogue: Catalogue, command: Command, action: str, resource: str, name: str
) -> None:
    """Just that right is enough, everything else but that right is not."""
    with pytest.raises(CommandRejected) as caught:
        catalogue.submit(command, NOBODY)
    assert caught.value.reason == "denied"
    assert caught.value.message == f"nobody may not {action} {resource} {name}"
    all_but = actor(Rule("*", "*", ("*",)), Rule(resource, name, (action,), "deny"))
    with pytest.raises(CommandRejected):
        catalogue.submit(command, all_but)
    catalogue.submit(command, actor(Rule(resource, name, (action,)))).result()


def test_samples_of_several_series_need_the_right_for_each(catalogue: Catalogue) -> None:
    """One series that the actor may not write is enough to refuse the command."""
    command = AppendMetrics([["cpu", {}, [[1, 1]]], ["mem", {}, [[1, 1]]]])
    with pytest.raises(CommandRejected, match="may not write metrics mem"):
        catalogue.submit(command, actor(Rule("metrics", "cpu", ("write",))))


def test_nobody_may_call_anything(catalogue: Catalogue) -> None:
    """Each call of each facade checks, also before it says whether a row exists."""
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
        lambda: c.metrics.expire(1, actor=NOBODY),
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


def test_a_list_shows_what_the_actor_may_see(catalogue: Catalogue) -> None:
    """Rows that may be neither listed nor read are left out, also from the count of a page."""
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
def test_every_list_leaves_out_what_may_not_be_seen(
    catalogue: Catalogue, clock: ManualClock, resource: str
) -> None:
    """A list is a way to read, whatever the kind is; a deny of one name holds there too."""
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
    right = "acl" if resource in ("policy", "token") else resource
    reader = actor(Rule(right, "*", ("list", "read")), Rule(right, "hidden", ("*",), "deny"))
    lists: dict[str, Any] = {
        "job": c.jobs.list, "secret": c.secrets.list, "ingress": c.ingress.list,
        "node": c.nodes.list, "metrics": c.metrics.list,
        "policy": c.acl.list_policies, "token": c.acl.list_tokens,
    }  # fmt: skip
    shown = {getattr(item, "name", None) or item.series for item in lists[resource](actor=reader)}
    assert shown - {"used"} == {"shown"}


def test_a_policy_comes_back(catalogue: Catalogue) -> None:
    """Rules as values or as maps; effect is allow when it is not said."""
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
    assert [each.name for each in catalogue.acl.list_policies()] == ["ci", "ops"]
    assert [each.name for each in catalogue.acl.list_policies(after="ci")] == ["ops"]
    catalogue.acl.delete_policy("ci")
    assert [each.name for each in catalogue.acl.list_policies("o")] == ["ops"]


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
def test_rules_are_maps_with_known_fields(catalogue: Catalogue, rules: Any, message: str) -> None:
    """A typing mistake in a rule is refused and does not become a rule that fits nothing."""
    with pytest.raises(CommandRejected) as caught:
        catalogue.acl.put_policy("ci", rules)
    assert caught.value.reason == "invalid"
    assert caught.value.message.startswith(message)


def test_delete_of_a_token_needs_the_right_for_its_name(catalogue: Catalogue) -> None:
    """Rules speak of names; a submitted command with the bare accessor is judged by the name."""
    catalogue.acl.put_token("bot", [])
    command = DeleteToken(derive_accessor("bot"))
    with pytest.raises(CommandRejected, match="ci may not delete acl bot"):
        catalogue.submit(command, actor(Rule("acl", "other", ("*",))))
    catalogue.submit(command, actor(Rule("acl", "bot", ("delete",)))).result()


@pytest.mark.parametrize(
    ("resource", "action"), [("job", "save"), ("snapshot", "write"), ("secret", "status")]
)
def test_a_denial_that_protects_nothing_is_refused(
    catalogue: Catalogue, resource: str, action: str
) -> None:
    """Whoever denies `write` on `snapshot` believes that nobody can take one any more."""
    rule = {"resource": resource, "name": "*", "actions": ["read", action], "effect": "deny"}
    catalogue.acl.put_policy("ci", [{**rule, "effect": "allow"}])
    with pytest.raises(CommandRejected, match=f"rule 1: {resource} has no action {action}; allow"):
        catalogue.acl.put_policy("ops", [rule])
    catalogue.acl.put_policy("ops", [{**rule, "resource": "*"}])
