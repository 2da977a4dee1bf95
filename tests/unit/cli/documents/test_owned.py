"""Tests for `heroctl apply --prune`, which deletes resources that were removed from a set."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.documents import applying, reading, records
from heroctl_core import limits
from heroctl_core.errors import CommandRejected
from tests.harness.cli.hints import run_hinted_commands
from tests.harness.cli.results import list_changes
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.samples.documents import JOB


def test_prune_rejects_a_selector_as_set_name(cli: Callable[..., Any], served: ServedNode) -> None:
    refused = cli("apply", "--prune", "team=shop", "-f", "-", stdin=JOB.format("web"))
    assert refused.code == 2
    assert "not the selector team=shop" in refused.err and "--prune shop" in refused.err
    assert not served.node.jobs.list()


def test_prune_deletes_only_unmodified_resources_of_its_set(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    route = "---\nkind: ingress\nname: r\nhost: a.example\njob: gone\nport: 80\n"
    full = "---\n".join(map(JOB.format, ("stays", "gone", "edited"))) + route
    served.node.jobs.put("of-somebody-else", {})
    assert cli("apply", "--prune", "shop", "-f", "-", stdin=full).code == 0
    served.node.jobs.put("edited", {"by": "hand"})
    less = JOB.format("stays")
    plan = cli("apply", "--prune", "shop", "--dry-run", "-o", "json", "-f", "-", stdin=less)
    assert list_changes(plan) == [("keep", "edited"), ("delete", "r"), ("delete", "gone")]
    refused = cli("apply", "--prune", "shop", "-f", "-", stdin=less)
    assert refused.code == 2 and "--yes" in refused.err
    done = cli("apply", "--prune", "shop", "--yes", "-f", "-", stdin=less)
    assert (done.code, done.out) == (9, "deleted: 1 ingress route, 1 job\nunchanged: 1 job\n")
    assert "keep    job edited: modified outside this set" in done.err
    names = [job.name for job in served.node.jobs.list()]
    assert names == ["edited", "of-somebody-else", "stays"]
    before = served.node.replicator.machine.revision
    again = cli("apply", "--prune", "shop", "-f", "-", stdin=less)
    assert again.out == "unchanged: 1 job\n" and "keep    job edited" in again.err
    assert served.node.replicator.machine.revision == before
    assert again.code == 9
    run_hinted_commands(cli, again.err)
    assert cli("apply", "--prune", "shop", "-f", "-", stdin=less).err == ""


@pytest.mark.parametrize(("policy_change", "code"), [("stays", 9), ("edited", 9), ("removed", 14)])
def test_prune_fails_until_a_replaced_token_is_deleted(
    cli: Callable[..., Any], served: ServedNode, policy_change: str, code: int
) -> None:
    job = JOB.format("web")
    policy = "---\nkind: policy\nname: p\nrules: []\n"
    token = "---\nkind: token\nname: -alex\npolicies: [p]\n"
    prune = ("apply", "--prune", "acl", "--yes", "-f", "-")
    assert cli(*prune, stdin=job + policy + token).code == 0
    served.node.acl.tokens.replace("-alex")
    if policy_change == "edited":
        served.node.acl.put_policy("p", [{"resource": "job", "name": "*", "actions": ["read"]}])
    remaining = job + policy if policy_change == "stays" else job
    refused = cli(*prune, stdin=remaining)
    assert refused.code == code, refused.err
    run_hinted_commands(cli, refused.err)
    assert cli(*prune, stdin=remaining).code == 0
    assert not served.node.acl.list_tokens()


def test_unrelated_documents_cannot_prune_a_whole_set(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    """This guards against a wrong directory, even with --yes. A single resource may be renamed."""
    shop = JOB.format("shop-web") + "---\n" + JOB.format("shop-db")
    assert cli("apply", "--prune", "prod", "--yes", "-f", "-", stdin=shop).code == 0
    other = cli("apply", "--prune", "prod", "--yes", "-f", "-", stdin=JOB.format("pay"))
    assert other.code == 2
    assert (
        "none of these documents belongs to set prod, and its 2 resources would be deleted"
        in other.err
    )
    assert [job.name for job in served.node.jobs.list()] == ["shop-db", "shop-web"]
    for name in ("shop-db", "store-db"):
        assert cli("apply", "--prune", "prod", "--yes", "-f", "-", stdin=JOB.format(name)).code == 0
    assert [job.name for job in served.node.jobs.list()] == ["store-db"]


def test_resource_moved_to_another_set_is_adopted(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    both = JOB.format("a") + "---\n" + JOB.format("moved")
    cli("apply", "--prune", "one", "-f", "-", stdin=both)
    taken = cli("apply", "--prune", "two", "-o", "json", "-f", "-", stdin=JOB.format("moved"))
    assert list_changes(taken) == [("adopt", "moved")]
    done = cli("apply", "--prune", "one", "--yes", "-o", "json", "-f", "-", stdin=JOB.format("a"))
    assert list_changes(done) == []
    assert [job.name for job in served.node.jobs.list()] == ["a", "moved"]


def test_prune_does_not_take_another_option_as_set_name(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]
) -> None:
    folder = write("shop/a.yaml", JOB.format("a")).parent
    for words in (["-f", folder, "--prune", "--yes"], ["--prune", "-f", folder]):
        done = cli("apply", *words)
        assert (done.code, done.out) == (2, ""), done.err
        assert "--prune needs the name of a set" in done.err and "--prune shop" in done.err
    assert served.node.secrets.list() == served.node.jobs.list() == []


def test_resources_written_before_an_error_can_be_pruned(
    cli: Callable[..., Any], served: ServedNode, late: Callable[..., None]
) -> None:
    policy = "kind: policy\nname: p\nrules: []\n---\n"
    late(lambda: served.node.jobs.put("taken", {}))
    refused = cli("apply", "--prune", "shop", "-f", "-", stdin=policy + JOB.format("taken"))
    assert (refused.code, refused.out) == (14, "created: 1 policy\n")
    done = cli("apply", "--prune", "shop", "--yes", "-f", "-", stdin=JOB.format("web"))
    assert done.out == "created: 1 job\ndeleted: 1 policy\n", done.err


def test_losing_concurrent_apply_writes_nothing(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]
) -> None:
    """Its resources would be in no set record and would never be pruned."""
    found = reading.load_documents([str(write("late.yaml", JOB.format("late")))]).documents
    with served.client() as client:
        record = records.read_managed_resource_list(client, "shop")
        steps = applying.plan_steps(client, found, record)
        cli("apply", "--prune", "shop", "-f", "-", stdin=JOB.format("first"))
        with pytest.raises(CommandRejected) as refused:
            applying.execute_plan(client, steps, applying.ApplyResult(), record)
    assert refused.value.message.startswith("set shop: secret shop.applied: ")
    assert [job.name for job in served.node.jobs.list()] == ["first"]


@pytest.mark.slow
def test_resource_too_large_to_share_a_transaction_is_recorded(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    many = [{"kind": "job", "name": "x" * 240 + str(n), "spec": {}} for n in range(400)]
    big = {"kind": "job", "name": "big", "spec": {"x": "x" * (limits.ROW_BYTES - 1000)}}
    assert cli("apply", "--prune", "s", "-f", "-", stdin=json.dumps([*many, big])).code == 0
    done = cli("apply", "--prune", "s", "--yes", "-f", "-", stdin=json.dumps(many[:399]))
    assert done.out == "deleted: 2 jobs\nunchanged: 399 jobs\n", done.err
