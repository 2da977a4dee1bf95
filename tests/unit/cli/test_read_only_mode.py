"""Without a quorum an operator can inspect everything but secrets, and a program must opt in."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from heroctl_cli.main import heroctl
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.state.commands import PutTask, RestoreRow
from heroctl_core.tasks.records import TaskRecord
from tests.harness.cli.results import Cli
from tests.harness.in_memory.memory_node import ServedNode

READ_VERBS = {"list", "get", "history", "status", "members", "tail", "graph", "can", "who"}
# These report what one node knows anyway, so they work in every format.
LOCAL_READS = {"status", "cluster members", "alert list", "snapshot list"}
NEED_THE_OPTION = {"secret get", "acl can", "acl who"}
ARGUMENTS = {
    "acl can": ["shop", "read", "job/shop"],
    "acl who": ["read", "job/shop"],
    "extension get": ["ext-shop/acme"],
}


def walk(group: click.Group, path: str = "") -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from walk(command, f"{path}{name} ")
        elif command is not None:
            yield path + name, command


def list_reads() -> Iterator[tuple[str, list[str]]]:
    """Yield the name and the words of each command that reads, so that none is forgotten."""
    for name, command in walk(heroctl):
        # `backup status` fails by design, because no backups are made without a quorum.
        if (command.name in READ_VERBS and name != "backup status") or name == "audit verify":
            required = [p for p in command.params if isinstance(p, click.Argument) and p.required]
            yield name, [*name.split(), *ARGUMENTS.get(name, ["shop"] * len(required))]


@pytest.fixture(autouse=True)
def _lose_quorum(served: ServedNode) -> None:
    node = served.node
    node.jobs.put("shop", {"run_by": "heroctl", "image": "web"})
    node.jobs.put("stored", {})
    node.jobs.put_status("stored", {"running": 2})
    node.secrets.put("shop", "hunter2")
    node.settings.put("shop", 1)
    node.nodes.put("shop", address="10.0.0.1")
    node.ingress.put("shop", host="shop.example.org", job="shop", port=80)
    node.acl.put_policy("shop", [{"resource": "job", "name": "*", "actions": ["read"]}])
    node.acl.roles.put("shop", ["shop"])
    node.acl.put_token("shop", ["shop"])
    now_ms = time.time_ns() // 1_000_000
    node.metrics.append_all([("shop", {}, [(now_ms, 1.0)])])
    task = TaskRecord("0 3 * * *", "UTC", now_ms, now_ms).to_bytes()
    node._catalogue.writer.write(PutTask("shop", task, None), OPERATOR)
    node._catalogue.writer.write(RestoreRow("shop", 1, "acme", b"gold"), OPERATOR)
    node.replicator.go_read_only()


def assert_needs_the_option(cli: Cli, *words: str) -> None:
    refused = cli(*words)
    assert (refused.code, refused.out) == (4, ""), words
    assert "add --allow-stale" in refused.err
    done = cli(*words, "--allow-stale")
    assert done.code == 0 and done.out and "s old" in done.err, (words, done.err)


def test_operator_inspects_everything_but_secrets_without_an_option(cli: Cli) -> None:
    reads = dict(list_reads())
    assert reads.keys() > LOCAL_READS | NEED_THE_OPTION
    for name, words in reads.items():
        if name in NEED_THE_OPTION:
            assert_needs_the_option(cli, *words)
        else:
            done = cli(*words)
            assert done.code == 0 and "hunter2" not in done.out, (name, done.err)
            assert name in LOCAL_READS or "s old" in done.err, name
    assert cli("job", "status", "stored").out == "running: 2\n"


@pytest.mark.parametrize("output_format", ["json", "yaml"])
def test_program_gets_stale_data_only_on_request(
    cli: Cli, tmp_path: Path, output_format: str
) -> None:
    for name, words in list_reads():
        if name in LOCAL_READS:
            assert cli(*words, "-o", output_format).code == 0, name
        else:
            assert_needs_the_option(cli, *words, "-o", output_format)
    assert cli("snapshot", "save", tmp_path / "a.tar.gz", "-o", output_format).code == 0


def test_raw_value_and_the_format_of_the_environment_need_the_option(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    for kind in ("secret", "setting"):
        assert_needs_the_option(cli, kind, "get", "shop", "--value")
    monkeypatch.setenv("HEROCTL_OUTPUT", "json")
    assert_needs_the_option(cli, "job", "list")
