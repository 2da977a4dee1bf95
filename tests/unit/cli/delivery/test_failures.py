"""`exec`, `template` and `setting export` with forbidden prefixes, outages and many names."""

from __future__ import annotations

import queue
import socket
import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.delivery import outages
from heroctl_cli.delivery.selection import Selector, StoredValue
from heroctl_cli.delivery.templates import ValueTemplate
from heroctl_core import Client
from heroctl_core.client.values import fetch_value_documents, watch_changed_names
from heroctl_core.errors import CommandRejected, Denied, HeroctlError
from tests.harness.clock import patch_time
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.servers.scripted_node import ScriptedNode


def allow(name: str, effect: str = "allow", resource: str = "setting") -> dict[str, Any]:
    return {"resource": resource, "name": name, "actions": ["read"], "effect": effect}


@pytest.mark.parametrize(
    ("rules", "is_covered"),
    [
        ([allow("other/*")], False),
        ([allow("shop")], False),
        ([allow("sh[!o]p/*")], False),
        ([allow("*"), allow("s*", "deny")], False),
        ([allow("other/*"), allow("shop/*", resource="secret")], False),
        ([allow("shop/hosts/a")], True),
        ([allow("s?[a-p]p/*")], True),
        ([allow("*/a")], True),
        ([allow("*"), allow("shop/hosts/b*", "deny")], True),
    ],
)
def test_prefix_that_no_rule_covers_is_refused_by_every_reader(
    served: ServedNode, rules: list[dict[str, Any]], is_covered: bool
) -> None:
    served.node.settings.put("shop/hosts/a", 1)
    client = served.client(served.token(*rules))
    prefix = "shop/hosts/"

    def follow() -> list[str]:
        with client.settings.follow(prefix) as cache:
            return list(cache)

    for read in (
        lambda: fetch_value_documents(client, {"setting_prefixes": [prefix]}),
        lambda: client.settings.list(prefix=prefix),
        follow,
    ):
        if is_covered:
            assert len(read()) == 1
        else:
            with pytest.raises(Denied, match="any setting under 'shop/hosts/'"):
                read()


@pytest.mark.parametrize(
    ("glob", "is_empty"), [("*-staging", False), ("s*", True), ("shop/a", True)]
)
def test_prefix_is_empty_only_for_a_token_that_was_granted_it(
    served: ServedNode, glob: str, is_empty: bool
) -> None:
    client = served.client(served.token(allow(glob)))
    selection = {"setting_prefixes": ["shop/"]}
    if is_empty:
        assert fetch_value_documents(client, selection) == []
    else:
        with pytest.raises(Denied, match="sees none"):
            fetch_value_documents(client, selection)


def test_watcher_hears_of_a_changed_policy(served: ServedNode) -> None:
    """Changes that a broken policy hid are not delivered after its repair."""
    client = served.client(served.token(allow("shp/*")))
    heard = queue.Queue()

    def watch() -> None:
        with suppress(HeroctlError):
            watch_changed_names(client, "setting", heard.put)

    (thread := threading.Thread(target=watch)).start()
    assert heard.get(timeout=30) is None
    served.node.acl.put_policy("test", [allow("shop/*")])
    assert heard.get(timeout=30) is None
    served.node.settings.put("shop/a", 1)
    assert heard.get(timeout=30) == "shop/a"
    client.close()
    thread.join()


def test_stale_values_need_the_option_and_state_their_age(
    cli: Any, served: ServedNode, write: Any, tmp_path: Path
) -> None:
    served.node.settings.put("shop/a", "b")
    served.node.settings.put("b", "value")
    assert cli("setting", "export", "shop/", "--allow-stale").err == ""
    served.node.replicator.go_read_only()
    template = (
        "template",
        write("t.j2", "{{ setting(setting('shop/a')) }}"),
        "--to",
        tmp_path / "out",
    )
    refused = cli(*template, "--wait", 0)
    assert refused.code == 4 and "--allow-stale" in refused.err
    done = cli(*template, "--allow-stale")
    assert done.code == 0 and (tmp_path / "out").read_text() == "value"
    assert done.err.count("using stale values, up to ") == 1


def test_lost_response_does_not_prevent_stale_values(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Values are read with a POST, which must not end as a write with an unknown outcome."""
    served.node.settings.put("shop/a", "b")
    monkeypatch.setenv("HEROCTL_TOKEN", served.token(allow("shop/*")))
    served.node.replicator.go_read_only()
    with closing(ScriptedNode(None, None)) as failing:
        addresses = f"{failing.address},{served.address}"
        done = cli("setting", "export", "shop/", "--allow-stale", "--addr", addresses)
    assert (done.code, done.out) == (0, "A='b'\n"), done.err


def test_node_without_a_state_has_no_stale_values(cli: Any, served: ServedNode) -> None:
    served.node.replicator.go_read_only()
    done = cli("setting", "export", "shop/", "--allow-stale")
    assert done.code == 4 and "has not received the cluster's state" in done.err


def test_first_read_waits_for_a_quorum(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.node.settings.put("shop/a", "b")
    served.node.replicator.go_read_only()
    patch_time(monkeypatch, outages, sleep=lambda _: served.node.replicator.go_normal())
    done = cli("setting", "export", "shop/")
    assert (done.code, done.out) == (0, "A='b'\n") and "waiting up to 30 s" in done.err


def render(text: str, settings: dict[str, object]) -> tuple[str, int]:
    """Return the rendered text and the number of reads. Other names are forbidden."""
    reads = []

    def read(selectors: set[Selector]) -> list[StoredValue]:
        reads.append(selectors)
        if forbidden := [s.name for s in selectors if s.name not in settings]:
            raise CommandRejected("denied", f"may not read {forbidden[0]}")
        return [StoredValue("setting", s.name, b"", settings[s.name]) for s in selectors]

    return ValueTemplate(text, "t.j2").render(read).decode(), len(reads)


@pytest.mark.parametrize(
    ("use", "result"),
    [
        ("", '{"port": 1}'),
        (".port + 1", "2"),
        (" | tojson", '{"port": 1}'),
        (".get('port') > 0", "true"),
        (".port | round", "1"),
        (".port % 2", "1"),
        (".port | filesizeformat", "1 Byte"),
    ],
)
def test_number_of_reads_does_not_grow_with_the_names(use: str, result: str) -> None:
    names = [f"n{number}" for number in range(50)]
    text = "{% for name in setting('names') %}{{ setting(name)" + use + " }}{% endfor %}"
    settings = {"names": names} | {name: {"port": 1} for name in names}
    assert render(text, settings) == (result * 50, 2)


@pytest.mark.parametrize(
    ("value", "expression", "text"),
    [
        (False, "a", "false"),
        (None, "a", "null"),
        ("True", "a", "True"),
        (["C:\\ü", None], "a", '["C:\\\\ü", null]'),
        ({"b": True, "a": 1.5}, "a", '{"b": true, "a": 1.5}'),
        ({"b": True}, "a.items() | first", '["b", true]'),
        (False, "'debug=' ~ a ~ 1", "debug=false1"),
        ([True, None, "a", 1.5], "a | join(',')", "true,null,a,1.5"),
        ([{"b": True}, {"b": [1]}], "a | join(d=' ', attribute='b')", "true [1]"),
        (False, "'DEBUG = ' ~ a | string", "DEBUG = False"),
        ([False, None], "a | string", "[False, None]"),
        ("<ü>&'\"", "a | tojson", '"<ü>&\'\\""'),
        ("a", "a | tojson + '&'", '"a"&'),
        ({"b": 1, "a": 2}, "a | tojson(indent=1)", '{\n "a": 2,\n "b": 1\n}'),
    ],
)
def test_template_prints_json(value: Any, expression: str, text: str) -> None:
    template = "{% set a = setting('a') %}{{ " + expression + " }}"
    assert render(template, {"a": value})[0] == text


def test_forbidden_name_fails_only_if_the_template_needs_it() -> None:
    text = "{% if not setting('flag') %}{{ setting('forbidden') }}{% endif %}{{ setting('a') }}"
    assert render(text, {"flag": True, "a": 1})[0] == "1"
    with pytest.raises(Denied, match="may not read forbidden"):
        render(text, {"flag": False, "a": 1})


def test_updates_arrive_while_the_first_node_is_frozen(served: ServedNode, monkeypatch) -> None:
    monkeypatch.setattr("heroctl_core.client.retry.FIRST_BYTE_TIMEOUT_S", 0.05)
    served.node.settings.put("db", "new")
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        addresses = [f"127.0.0.1:{frozen.getsockname()[1]}", f"unix:{served.socket}"]
        reader = outages.LaterReader(lambda: Client(addresses, fail_fast=True), [])
        assert [value.value for value in reader.read([Selector("setting", "db")])] == ["new"]
