"""Tests for `tls.auto`, `bootstrap_expect: 0` and `raft.peers` as a list."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.base.text import check_name
from heroctl_core.config.flatten import merge_reloadable
from heroctl_core.config.load import load
from heroctl_core.config.peers import derive_node_name, find_own_address
from tests.harness.config_files import list_config_errors, write_config

KEY = "backup: {encryption_key_file: /etc/example.key}\n"
STATEFUL_SET = [f"app-{i}.app:7501" for i in (0, 1, 10)]


def test_auto_allows_any_address_and_peers_may_be_a_list(tmp_path: Path) -> None:
    raft = "raft: {listen: '10.0.0.2:7501', peers: ['10.0.0.1:7501', '10.0.0.2:7501', 'c:7501']}"
    config = load(write_config(tmp_path, f"{KEY}tls: {{auto: true}}\n{raft}"))
    assert config.raft.peers == {"10.0.0.1-7501": "10.0.0.1:7501", "c-7501": "c:7501"}
    assert (config.raft.advertised, config.expected_voters) == ("10.0.0.2:7501", 3)
    assert config.node.name == "10.0.0.2-7501"


def test_bootstrap_expect_zero_is_not_the_default(tmp_path: Path) -> None:
    text = "cluster: {bootstrap_expect: 0}\nraft: {peers: {b: '127.0.0.1:2'}}"
    assert load(write_config(tmp_path, text)).expected_voters == 0


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tls: {auto: true}", "1:13: tls.auto: it needs a key"),
        (KEY + "tls: {auto: true, cert_file: /a.crt}", "tls.auto: it replaces cert_file"),
        (KEY + "tls: {names: [a]}", "tls.names: only a derived certificate"),
        (KEY + "tls: {auto: true, names: ['a b']}", "neither a host name nor an IP address"),
        (KEY + "tls: {auto: false}\napi: {listen: '0.0.0.0:7500'}", "needs TLS"),
        ("raft: {peers: ['127.0.0.1:2']}", "1:15: raft.peers: exactly one entry must be this node"),
        ("raft: {peers: [nonsense]}", "raft.peers[0]"),
    ],
)
def test_invalid_combination_is_reported(tmp_path: Path, text: str, expected: str) -> None:
    (line,) = list_config_errors(tmp_path, text)
    assert expected in line


def test_names_reload_but_auto_needs_a_restart(tmp_path: Path) -> None:
    files = load(write_config(tmp_path, KEY + "tls: {ca_file: /a, cert_file: /b, key_file: /c}"))
    auto = load(write_config(tmp_path, KEY + "tls: {auto: true}"))
    named = load(write_config(tmp_path, KEY + "tls: {auto: true, names: [a.example.org]}"))
    assert merge_reloadable(auto, named).tls == named.tls
    assert merge_reloadable(files, auto).tls == files.tls
    assert merge_reloadable(auto, files).tls == auto.tls


@pytest.mark.parametrize(
    ("peers", "advertise", "host_name", "expected"),
    [
        (STATEFUL_SET, None, "app-1", "app-1.app:7501"),
        (STATEFUL_SET, None, "APP-1.app.default.svc", "app-1.app:7501"),
        (STATEFUL_SET, "app-0.app:7501", "app-1", "app-0.app:7501"),
        (["a:7502", "a:7501", "b:7501"], None, "a", "a:7501"),
    ],
)
def test_own_entry_is_found(
    peers: list[str], advertise: str | None, host_name: str, expected: str
) -> None:
    assert find_own_address(peers, "0.0.0.0:7501", advertise, host_name) == expected


@pytest.mark.parametrize(
    ("peers", "advertise", "expected"),
    [
        (STATEFUL_SET, None, "none has the host name a;"),
        (["a.east:7501", "a.west:7501"], None, "2 have the host name a;"),
        (["a:7501"], "b:7501", "must include this node"),
        (["a:7501", "b:7501", "b:7501"], None, "b:7501 is listed twice"),
    ],
)
def test_own_entry_is_never_guessed(peers: list[str], advertise: str | None, expected: str) -> None:
    with pytest.raises(ValueError, match=expected):
        find_own_address(peers, "0.0.0.0:7501", advertise, "a")


def test_derived_names_are_valid_and_distinct() -> None:
    long_host = "a" * 60 + ".example.org"
    addresses = ["[1::2:3]:7501", "[1:2::3]:7501", f"{long_host}:1", f"{long_host}:2", "a:1"]
    assert len({check_name(derive_node_name(address)) for address in addresses}) == len(addresses)
