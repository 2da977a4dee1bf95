"""At a limit of the state, writes that grow it are refused, and all others are accepted."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from heroctl_cli.cluster.job_status import RESTART_VARIABLE
from heroctl_core import limits
from heroctl_core.errors import CommandRejected, Denied, TooLarge
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.commands import PutJobStatus, PutSetting, Transaction
from tests.harness.in_memory.replicator import InMemoryReplicator

Write = Callable[[Catalogue], object]
MANAGED = {"run_by": "heroctl", "image": "shop/web:1"}
ALLOW_ALL = [{"resource": "*", "name": "*", "actions": ["*"]}]


def rename(cp: Catalogue, value: str) -> None:
    cp.transaction([cp.settings.put_command("new", value), cp.settings.delete_command("old")])


def restart(cp: Catalogue, stamp: str) -> None:
    cp.jobs.put("web", {**MANAGED, "env": {RESTART_VARIABLE: stamp}})


NOT_GROWING: dict[str, Write] = {
    "shrink a setting": lambda cp: cp.settings.put("old", "y"),
    "rewrite a setting": lambda cp: cp.settings.put("old", "y" * 100),
    "rename a setting": lambda cp: rename(cp, "y" * 100),
    "delete a setting": lambda cp: cp.settings.delete("old"),
    "rotate a secret": lambda cp: cp.secrets.put("password", "87654321"),
    "scale a job to zero": lambda cp: cp.jobs.put("web", {**MANAGED, "replicas": 0}),
    "restart a job": lambda cp: restart(cp, "2027-01-01T14:05:00.123456+00:00"),
    "revert a job": lambda cp: cp.jobs.revert("batch"),
    "rewrite a status": lambda cp: cp.jobs.put_status("batch", {"done": 2}),
    "move a route": lambda cp: cp.ingress.put("shop", host="b.example", job="web", port=80),
    "readdress a node": lambda cp: cp.nodes.put("m1", address="10.0.0.2"),
    "rewrite an extension's row": lambda cp: cp.extensions["flags"].call(b"beta=no"),
    "delete an extension's row": lambda cp: cp.extensions["flags"].call(b"beta="),
    "revoke a token": lambda cp: cp.acl.tokens.delete("ci"),
    "reset the tokens": lambda cp: cp.acl.reset(),
    "report a rollout": lambda cp: cp.jobs.put_status("web", {"state": "stable"}),
    "report a machine": lambda cp: cp.nodes.put_status("m1", {"session": "1"}),
}
GROWING: dict[str, Write] = {
    "add a setting": lambda cp: cp.settings.put("new", 1),
    "extend a setting": lambda cp: cp.settings.put("old", "y" * 101),
    "rename and extend": lambda cp: rename(cp, "y" * 200),
    "extend a secret": lambda cp: cp.secrets.put("password", "123456789"),
    "add a label": lambda cp: cp.jobs.put("web", MANAGED, labels={"team": "shop"}),
    "hide data in replicas": lambda cp: cp.jobs.put("batch", {"replicas": "x" * 100}),
    "hide data in a restart": lambda cp: restart(cp, "x" * 100),
    "extend a status": lambda cp: cp.jobs.put_status("batch", {"done": 1, "more": 1}),
    "add a route": lambda cp: cp.ingress.put("new", host="b.example", job="web", port=80),
    "add an extension's row": lambda cp: cp.extensions["flags"].call(b"new=on"),
    "extend an extension's row": lambda cp: cp.extensions["flags"].call(b"beta=off"),
}


@pytest.fixture
def filled(catalogue: Catalogue) -> Catalogue:
    catalogue.settings.put("old", "x" * 100)
    catalogue.secrets.put("password", "12345678")
    catalogue.jobs.put("web", MANAGED)
    catalogue.jobs.put("batch", {"command": "a longer one"})
    catalogue.jobs.put("batch", {"command": "short"})
    catalogue.jobs.put_status("batch", {"done": 1})
    catalogue.ingress.put("shop", host="a.example", job="web", port=80)
    catalogue.nodes.put("m1", address="10.0.0.1")
    catalogue.extensions["flags"].call(b"beta=on")
    catalogue.acl.bootstrap()
    catalogue.acl.tokens.put("ci", [])
    return catalogue


@pytest.mark.parametrize("limit", ["STATE_BYTES", "ROWS", "lower"])
def test_writes_that_do_not_grow_the_state_are_accepted(
    limit: str, filled: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = replicator.machine
    view = machine.view()
    for name, write in NOT_GROWING.items():
        machine.load(view.rows(), revision=view.revision, epoch=1, time_ms=view.time_ms)
        if limit == "lower":
            filled.writer.max_state_bytes = 1
        else:
            monkeypatch.setattr(limits, limit, machine._row_count if limit == "ROWS" else 1)
        write(filled)
        assert machine.revision > view.revision, name


def test_writes_that_grow_the_state_are_refused_before_the_log(
    filled: Catalogue, replicator: InMemoryReplicator
) -> None:
    """Members with other limits therefore never see them, and cannot diverge."""
    filled.writer.max_state_bytes = replicator.machine.size_bytes
    audit_head = replicator.machine.audit.head()
    for name, write in GROWING.items():
        with pytest.raises(TooLarge, match="the stored data takes") as caught:
            write(filled)
        assert "raise limits.state_bytes" in (caught.value.hint or ""), name
    assert replicator.machine.audit.head() == audit_head


def test_transaction_that_cannot_fit_is_rejected_with_its_own_numbering(
    filled: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`heroctl apply` uses the number to name the file that caused an error."""
    monkeypatch.setattr(limits, "ROWS", replicator.machine._row_count)
    settings = filled.settings
    with pytest.raises(TooLarge, match="operation 1: "):
        filled.transaction([settings.put_command("new", 1), settings.put_command("old", 1)])


def test_full_cluster_can_still_drain_a_machine(filled: Catalogue) -> None:
    filled.writer.max_state_bytes = 1
    filled.settings.put("heroctl/drains/m1", {})


@pytest.mark.parametrize(
    "operation",
    [
        [Transaction.kind, [[["x"]]]],
        [Transaction.kind, [[[PutSetting.kind, []]]]],
        [PutSetting.kind, []],
        [PutSetting.kind, [1, b"\x01", None]],
        [PutSetting.kind, ["\ud800", b"\x01", None]],
        [PutJobStatus.kind, []],
        [999, []],
        [[], []],
    ],
)
def test_malformed_transaction_is_rejected_at_the_limits(
    filled: Catalogue, monkeypatch: pytest.MonkeyPatch, operation: list[Any]
) -> None:
    monkeypatch.setattr(limits, "ROWS", 1)
    monkeypatch.setattr(limits, "STATE_BYTES", 1)
    with pytest.raises(CommandRejected):
        filled.writer.write(Transaction([operation]), OPERATOR)


@pytest.mark.parametrize(
    ("administrators", "others", "name"),
    [
        (["operator"], 0, "operator"),
        (["operator", "alice"], 0, "operator"),
        (["alice"], 0, "alice"),
        (["alice"], 2, "operator"),
        ([], 2, "operator"),
    ],
)
def test_reset_at_the_row_limit_leaves_one_new_administrator_token(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    monkeypatch: pytest.MonkeyPatch,
    administrators: list[str],
    others: int,
    name: str,
) -> None:
    acl = catalogue.acl
    acl.policies.put("all", ALLOW_ALL)
    old = [acl.tokens.put(administrator, ["all"]) for administrator in administrators]
    old += [acl.tokens.put(f"other-{number}", []) for number in range(others)]
    monkeypatch.setattr(limits, "ROWS", replicator.machine._row_count)
    new = acl.reset()
    assert [token.name for token in acl.tokens.list()] == [name]
    assert acl.authenticate(new.text or "").may("write", "acl", "anything")
    for token in old:
        with pytest.raises(Denied):
            acl.authenticate(token.text or "")
