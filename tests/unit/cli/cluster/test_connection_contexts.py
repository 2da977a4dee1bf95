"""Tests for contexts, which select the cluster and token of a command."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Client
from heroctl_core.errors import UsageError
from tests.harness.in_memory.memory_node import ServedNode


@pytest.fixture
def served_as_context(
    served: ServedNode, write: Callable[..., Path], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> ServedNode:
    """Configure the served node as context `shop`, with a token file next to the configuration."""
    served.node.jobs.put("web", {})
    write("home/heroctl/shop.token", served.token() + "\n").chmod(0o600)
    write(
        "home/heroctl/config.yaml",
        "contexts:\n"
        f"  shop: {{addr: 'http://{served.address}', token_file: shop.token}}\n"
        "  gone: {addr: '127.0.0.1:1'}\n",
    )
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path / "no-node-here"))
    return served


def test_context_supplies_address_and_token(
    served_as_context: ServedNode, cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert cli("job", "list").code == 3
    assert "web" in cli("job", "list", "--context", "shop").out
    monkeypatch.setenv("HEROCTL_CONTEXT", "shop")
    assert "web" in cli("job", "list").out


def test_global_options_may_precede_the_command(
    served_as_context: ServedNode, cli: Callable[..., Any], tmp_path: Path
) -> None:
    behind = cli("job", "list", "--context", "shop", "-o", "json")
    assert behind.code == 0
    assert cli("--context", "shop", "-o", "json", "job", "list") == behind
    assert cli("--context=shop", "--output=json", "job", "list") == behind
    refused = cli("--context", "shop", "key", "generate", tmp_path / "key")
    assert refused.code == 2 and re.search("no such option:? '?--context", refused.err)
    middle = cli("job", "--context", "shop", "list")
    assert (
        middle.code == 2
        and "hint: put the option after the command name; see: heroctl job" in middle.err
    )
    assert "a command is missing" in cli("--context", "shop").err


@pytest.mark.parametrize("other", ["HEROCTL_CONTEXT", "HEROCTL_DATA_DIR"])
def test_environment_that_selects_two_clusters_is_refused(
    served_as_context: ServedNode,
    cli: Callable[..., Any],
    monkeypatch: pytest.MonkeyPatch,
    other: str,
) -> None:
    """`heroctl dev` exports an address, which must not select the wrong cluster."""
    served = served_as_context
    monkeypatch.delenv("HEROCTL_DATA_DIR")
    monkeypatch.setenv("HEROCTL_ADDR", f"unix:{served.socket}")
    monkeypatch.setenv(other, "shop" if other == "HEROCTL_CONTEXT" else str(served.socket.parent))
    refused = cli("setting", "put", "maintenance", "true")
    assert refused.code == 2 and f"HEROCTL_ADDR and {other} (" in refused.err
    with pytest.raises(UsageError, match="both select a cluster"):
        Client()
    assert not served.node.settings.list()
    assert cli("job", "list", "--addr", f"unix:{served.socket}").code == 0
    variables = re.findall(r"unset (\w+)", refused.err)
    assert variables == ["HEROCTL_ADDR", other]
    for variable in variables:
        with monkeypatch.context() as patch:
            patch.delenv(variable)
            assert cli("job", "list").code == 0


def test_data_directory_is_not_overridden_by_the_address_of_the_environment(
    served: ServedNode, cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    token = served.token()
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HEROCTL_ADDR", address := f"unix:{served.socket}")
    refused = cli("acl", "reset", "--yes", "--data-dir", tmp_path / "other")
    assert refused.code == 2 and "unset HEROCTL_ADDR, or" in refused.err, refused.err
    assert served.node.acl.authenticate(token)
    reset = ("acl", "reset", "--yes", "--data-dir", served.socket.parent)
    assert 'add --addr "$HEROCTL_ADDR"' in refused.err and cli(*reset, "--addr", address).code == 0
    monkeypatch.delenv("HEROCTL_ADDR")
    assert cli(*reset).code == 0


def test_flags_override_environment_variables(
    served_as_context: ServedNode, cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The token in the environment, which is for another cluster, is not used."""
    monkeypatch.setenv("HEROCTL_ADDR", "127.0.0.1:1")
    monkeypatch.setenv("HEROCTL_TOKEN", "of-another-cluster")
    assert cli("job", "list", "--context", "shop").code == 0
    monkeypatch.setenv("HEROCTL_CONTEXT", "shop")
    assert cli("job", "list", "--context", "shop").err == ""
    monkeypatch.delenv("HEROCTL_ADDR")
    assert cli("job", "list", "--addr", "127.0.0.1:1").code == 3
    both = cli("job", "list", "--context", "shop", "--addr", "127.0.0.1:1")
    assert both.code == 2 and "cannot be used together" in both.err


def test_unreachable_context_does_not_fall_back_to_offline_mode(
    served_as_context: ServedNode,
    cli: Callable[..., Any],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    folder = tmp_path / "no-node-here"
    folder.mkdir()
    (folder / "node.json").write_text("{}")
    monkeypatch.setenv("HEROCTL_CONTEXT", "gone")
    done = cli("snapshot", "save", tmp_path / "x.tar.gz")
    assert done.code == 3 and "127.0.0.1:1" in done.err
    done = cli("acl", "reset", "--yes")
    assert done.code == 3 and "127.0.0.1:1" in done.err


@pytest.mark.parametrize("place", [("--context", "shop"), ("--addr", "127.0.0.1:1")])
def test_offline_restore_rejects_context_and_address(
    served_as_context: ServedNode, cli: Callable[..., Any], tmp_path: Path, place: tuple[str, str]
) -> None:
    """Otherwise the local stopped node would get a restore meant for another cluster."""
    done = cli("snapshot", "restore", tmp_path / "x.tar.gz", "--dry-run", *place)
    assert done.code == 2 and done.err.startswith(f"error: {place[0]} selects a running cluster")
    assert "hint: to restore into that cluster while it is running, add --online" in done.err


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("contexts: {a: {addr: 'x:1'}}", "context 'nope' is not in"),
        ("contexts:\n  a: {adr: x}", ".yaml:2: context a needs addr"),
        ("contexts: {a: {addr: x, owner: x}}", "unknown key owner; allowed: addr, token_file"),
        (
            "contexts:\n  a:\n    addr: x\n    ca_fiel: x",
            ".yaml:4: context a: unknown key ca_fiel; did",
        ),
        ("contexts: {a: {addr: x, ca_file: 1}}", "ca_file must be text"),
        ("context: {}", "must have the key contexts"),
        ("[]", "must have the key contexts"),
    ],
)
def test_context_errors_name_the_configuration_file(
    served_as_context: ServedNode,
    cli: Callable[..., Any],
    write: Callable[..., Path],
    text: str,
    expected: str,
) -> None:
    path = write("home/heroctl/config.yaml", text)
    done = cli("job", "list", "--context", "nope")
    assert done.code == 2 and expected in done.err and str(path) in done.err, done.err
