"""Tests for `heroctl metrics`."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

import pytest

from heroctl_core import limits
from tests.harness.in_memory.memory_node import ServedNode


def test_metrics_are_put_listed_and_read(cli: Callable[..., Any], served: ServedNode) -> None:
    now_ms = served.node.replicator.status().mode_since_ms
    document = {
        "series": "cpu", "labels": {"node": "n1"}, "start": now_ms - 600_000, "step_s": 60,
        "values": [1, 2.5, 3],
    }  # fmt: skip
    put = cli("metrics", "put", "-f", "-", stdin=json.dumps(document))
    assert put.code == 0 and "cpu: 3 samples" in put.out, put.err
    assert re.search(r"^cpu +node=n1 +3 ", cli("metrics", "list").out, re.M)
    got = json.loads(cli("metrics", "get", "cpu", "-l", "node=n1", "-o", "json").out)
    assert [value for _, value in got["items"][0]["samples"]] == [1, 2.5, 3]
    assert cli("metrics", "get", "cpu", "-l", "node=n2").err == "no matching samples\n"
    unknown = cli("metrics", "get", "nope")
    assert unknown.code == 6 and "metrics nope does not exist" in unknown.err
    assert cli("metrics", "get", "cpu", "-l", "node").code == 2
    wrong = cli("metrics", "get", "cpu", "--since", "yesterday")
    assert wrong.code == 2 and "--since 'yesterday'; allowed: an age such as 30m, 6h" in wrong.err


def test_small_values_keep_three_significant_digits(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    now_ms = served.node.replicator.status().mode_since_ms
    for value, shown in ((0.0004123, "0.000412"), (2.5, "2.5"), (1e300, "1e+300"), (0.0, "0")):
        served.node.metrics.append("took", [(now_ms, value)])
        assert cli("metrics", "get", "took").out.split()[-1] == shown


def test_metrics_are_aggregated_by_step_and_graphed(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    hour_ms = served.node.replicator.status().mode_since_ms // 3_600_000 * 3_600_000
    values = [(hour_ms - hours * 3_600_000, hours) for hours in (1, 2, 4, 5, 30)]
    served.node.metrics.append("load", values)
    highest = ("--step", "1h", "--aggregate", "max", "--since", "8h", "--until", "90m")
    result = json.loads(cli("metrics", "get", "load", *highest, "-o", "json").out)
    assert [value for _, value in result["items"][0]["samples"]][:3] == [5, 4, 2]
    graph = cli("metrics", "graph", "load", "--since", "12h").out.splitlines()
    assert re.search(r"█ +▆ +▃ +▁ +1 +5 +1$", graph[1]), graph
    assert cli("metrics", "graph", "load", "--since", "long").code == 2
    minutes = [(hour_ms + minute * 60_000, value) for minute, value in enumerate((1, 9, 3))]
    served.node.metrics.append("spikes", minutes)  # These samples fall into one step.
    spikes = ("metrics", "graph", "spikes", "--since", "7d")
    assert re.search(r" 1 +9 +3$", cli(*spikes).out.strip())
    [result] = json.loads(cli(*spikes, "-o", "json").out)["items"]
    assert [result["meta"][name] for name in ("min", "max", "value")] == [1, 9, 3]
    assert cli("metrics", "get", "load", "--step", "1y").code == 2
    assert cli("metrics", "get", "load", "--since", "1h30m").code == 0


def test_graph_has_min_and_max(cli: Callable[..., Any], served: ServedNode) -> None:
    now_ms = served.node.replicator.time_ms()
    served.node.metrics.append("cpu", [(now_ms + n, value) for n, value in enumerate((5, 1, 9, 7))])
    assert re.search(r" 1 +9 +7$", cli("metrics", "graph", "cpu").out.strip())


def test_metrics_are_deleted_by_name_and_labels(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    now_ms = served.node.replicator.status().mode_since_ms
    for node in ("n1", "n2", "n3"):
        served.node.metrics.append("cpu", [(now_ms, 1.0)], labels={"node": node, "disk": "a b"})
    refused = cli("metrics", "delete", "cpu", "-l", "node=n1")
    assert refused.code == 2 and "--yes" in refused.err
    both = cli("metrics", "delete", "cpu", "-l", "node=n2", "-l", "node=n3", "--yes")
    assert both.code == 2 and "label 'node' is given with two values" in both.err
    labels = ("-l", "node=n1", "-l", "disk=a b")
    done = cli("metrics", "delete", "cpu", *labels, "--yes")
    assert (done.code, done.out) == (0, "metrics cpu node=n1 disk=a b: deleted\n"), done.err
    assert [each.labels["node"] for each in served.node.metrics.list()] == ["n2", "n3"]
    again = cli("metrics", "delete", "cpu", *labels, "--yes")
    assert again.code == 6 and "cpu" in again.err
    result = json.loads(cli("metrics", "delete", "cpu", "--yes", "-o", "json").out)
    assert result == {"kind": "metrics", "name": "cpu", "revision": 5}
    assert served.node.metrics.list() == []


def test_series_limit_names_the_command_that_makes_room(
    cli: Callable[..., Any], served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "METRIC_SERIES", 1)
    now_ms = served.node.replicator.status().mode_since_ms
    served.node.metrics.append("old", [(now_ms, 1.0)])
    document = json.dumps({"series": "new", "start": now_ms, "step_s": 60, "values": [1]})
    refused = cli("metrics", "put", "-f", "-", stdin=document)
    assert refused.code == 2 and "heroctl metrics delete NAME" in refused.err
    assert cli("metrics", "delete", "old", "--yes").code == 0
    assert cli("metrics", "put", "-f", "-", stdin=document).code == 0
