"""Tests for `heroctl job watch` and the other watch commands."""

from __future__ import annotations

import json
from itertools import count
from typing import Any

import pytest

from heroctl_cli.commands import resource
from heroctl_core import Client, limits
from heroctl_core.errors import EpochChanged, HeroctlError, NodeFault, NoLeader, RightsChanged
from heroctl_core.services.watching.registry import Watches
from heroctl_core.services.watching.watch import Watch
from heroctl_core.state import events
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.polling import DEADLINE_S


@pytest.fixture(autouse=True)
def finite_watches(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every watch end with an error after its backlog, without reconnecting."""
    monkeypatch.setattr(resource, "RECONNECT_TIMEOUT_S", 0.0)
    end_watches_with(served, monkeypatch)
    served.node.jobs.put("web", {"image": "web:1"})
    served.node.jobs.put("worker", {})
    served.node.jobs.delete("web")


def end_watches_with(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, *errors: HeroctlError
) -> None:
    """End the next watches with `errors`, and later ones because the node is stopping."""
    waiting = list(errors)

    def ended(*args: Any, **given: Any) -> Watch:
        watch = Watches.open(served.node._watches, *args, **given)
        stopping = NodeFault("this node is stopping", hint="watch another node")
        watch.end(waiting.pop(0) if waiting else stopping)
        return watch

    monkeypatch.setattr(served.node._watches, "open", ended)


def test_watch_resumes_silently_after_a_permission_change(
    served: ServedNode, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    changed = [RightsChanged("policies or tokens were written") for _ in range(3)]
    end_watches_with(served, monkeypatch, *changed)
    done = cli("job", "watch", "--since", "1.0")
    assert len(done.out.splitlines()) == 3
    assert "policies" not in done.err and done.err.startswith("warning: this node is stopping")


def test_watch_that_resumes_inside_a_transaction_prints_each_change_once(
    served: ServedNode, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.node.transaction([served.node.jobs.put_command(name, {}) for name in "abc"])
    open_watch = served.node._watches.open

    def open_and_break(*args: Any, **given: Any) -> Watch:
        monkeypatch.setattr(served.node._watches, "open", open_watch)
        watch = Watches.open(served.node._watches, *args, **given)
        watch._queue.pop()
        watch.end(RightsChanged("policies or tokens were written"))
        return watch

    monkeypatch.setattr(served.node._watches, "open", open_and_break)
    done = cli("job", "watch", "--since", "1.3")
    assert done.out.splitlines() == [f"put job {name}: revision 4" for name in "abc"]


def test_watch_waits_for_a_restarted_node_that_lacks_its_state(
    served: ServedNode, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "RECONNECT_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(resource, "_RECONNECT_DELAY_S", 0.0)
    end_watches_with(served, monkeypatch, NodeFault("restarting"), EpochChanged("the test ends"))
    stream_events = Client.stream_events
    attempts = count(1)

    def refuse_second_attempt(client: Client, *args: Any) -> Any:
        if next(attempts) == 2:
            served.node.jobs.put("later", {})
            raise NoLeader("this node has not received the cluster's state")
        return stream_events(client, *args)

    monkeypatch.setattr(Client, "stream_events", refuse_second_attempt)
    done = cli("job", "watch", "--since", "1.2")
    assert done.out.splitlines() == ["delete job web: revision 3", "put job later: revision 4"]


def test_each_change_is_one_line_and_the_end_has_a_resume_hint(
    served: ServedNode, cli: Any
) -> None:
    done = cli("job", "watch", "--since", "1.0")
    assert done.out.splitlines() == [
        "put job web: revision 1",
        "put job worker: revision 2",
        "delete job web: revision 3",
    ]
    assert done.code == 1
    assert "error: this node is stopping" in done.err
    assert "hint: resume with --since 1.3" in done.err


def test_prefix_filters_by_name(served: ServedNode, cli: Any) -> None:
    assert cli("job", "watch", "wo", "--since", "1.0").out == "put job worker: revision 2\n"
    assert cli("node", "watch", "--since", "1.0").out == ""


def test_json_has_one_line_and_yaml_one_document_per_change(served: ServedNode, cli: Any) -> None:
    lines = cli("job", "watch", "--since", "1.1", "-o", "json").out.splitlines()
    assert [(c["action"], c["name"], c["cursor"]) for c in map(json.loads, lines)] == [
        ("put", "worker", "1.2"),
        ("delete", "web", "1.3"),
    ]
    assert cli("job", "watch", "--since", "1.2", "-o", "yaml").out.startswith(
        "---\ncursor: '1.3'\n"
    )


@pytest.mark.parametrize("kind", ["job", "secret", "ingress", "node"])
def test_every_kind_can_be_watched(served: ServedNode, cli: Any, kind: str) -> None:
    assert cli(kind, "watch", "--help").code == 0
    assert "this node is stopping" in cli(kind, "watch").err


@pytest.mark.parametrize("kind", ["policy", "token"])
def test_policies_and_tokens_can_be_watched(served: ServedNode, cli: Any, kind: str) -> None:
    assert "this node is stopping" in cli("acl", kind, "watch").err


def test_expired_cursor_exits_14_and_invalid_cursor_exits_2(
    served: ServedNode, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WATCH_EVENTS", 10)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 5)
    for number in range(40):
        served.node.jobs.put(f"job-{number}", {})
    done = cli("job", "watch", "--since", "1.1")
    assert (done.code, done.out) == (14, "")
    assert "hint: open a new watch, then list" in done.err
    assert cli("job", "watch", "--since", "9.1").code == 14
    assert cli("job", "watch", "--since", "now").code == 2
