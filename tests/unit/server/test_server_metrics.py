"""Metric history over the API, and what a node says about itself: status, health, metrics."""

from __future__ import annotations

import json
import math
import re
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from test_server_api import raw

from heroctl_core.base.clock import rfc3339
from heroctl_core.errors import CommandRejected, HeroctlError
from heroctl_core.raft.interface import COMMIT_BOUNDS_S, CommitTimes, Mode
from heroctl_core.server.metrics import FAMILIES, collect_process_metrics
from tests.harness.memory_node import ServedNode


def test_metrics_are_put_and_read(served: ServedNode) -> None:
    """Values with a step become samples; many values are many writes of one call."""
    client = served.client()
    now_s = served.node.replicator.status().mode_since_ms // 60_000 * 60
    start_ms = (now_s - 6000 * 60) * 1000
    document = {
        "series": "node_cpu_percent", "labels": {"node": "n1"},
        "start": start_ms, "step_s": 60, "values": [i / 2 for i in range(6000)],
    }  # fmt: skip
    assert client.write("POST", "/v1/metrics", document).body["samples"] == 6000
    (listed,) = client.get("/v1/metrics").body["items"]
    assert (listed["series"], listed["labels"], listed["meta"]["value"]) == (
        "node_cpu_percent", {"node": "n1"}, 2999.5,
    )  # fmt: skip
    query = {"label.node": "n1", "since": listed["meta"]["last"]}
    (found,) = client.get("/v1/metrics/node_cpu_percent", query).body["items"]
    assert found["samples"] == [[listed["meta"]["last"], 2999.5]]
    assert client.get("/v1/metrics/node_cpu_percent", {"label.node": "n2"}).body["items"] == []
    again = {**found, "samples": [[listed["meta"]["last"], 7.25]]}
    client.write("POST", "/v1/metrics", again)
    (found,) = client.get("/v1/metrics/node_cpu_percent", query).body["items"]
    assert found["samples"][0][1] == 7.25


def test_a_range_comes_in_steps(served: ServedNode) -> None:
    """The mean of each step unless another value is asked for; `until` is not in it."""
    client = served.client()
    start_ms = served.node.replicator.status().mode_since_ms // 3_600_000 * 3_600_000 - 7_200_000
    document = {"series": "s", "start": start_ms, "step_s": 60, "values": list(range(120))}
    client.write("POST", "/v1/metrics", document)

    def values(**query: object) -> list[float]:
        (found,) = client.get("/v1/metrics/s", query).body["items"]
        return [value for _, value in found["samples"]]

    assert values(step_s=3600) == [29.5, 89.5]
    assert values(step_s=3600, aggregate="max") == [59, 119]
    assert values(since=rfc3339(start_ms + 60_000), until=rfc3339(start_ms + 180_000)) == [1, 2]
    for wrong in ({"step_s": 0}, {"step_s": 60, "aggregate": "sum"}):
        with pytest.raises(HeroctlError, match=r"step_s|aggregate is 'sum'; allowed: last, max"):
            client.get("/v1/metrics/s", wrong)


def test_several_series_are_one_write(served: ServedNode) -> None:
    """All of them or none."""
    client, now_ms = served.client(), served.node.replicator.status().mode_since_ms
    good = {"series": "a", "samples": [[now_ms, 1]]}
    batch = [good, {**good, "labels": {"node": "n1"}}, {**good, "series": "b"}]
    assert client.write("POST", "/v1/metrics", batch).body == {"revision": 1, "samples": 3}
    with pytest.raises(CommandRejected, match="c d"):
        client.write("POST", "/v1/metrics", [{**good, "series": "new"}, {**good, "series": "c d"}])
    assert [each.series for each in served.node.metrics.list()] == ["a", "a", "b"]


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"start": None}, "start is missing"),
        ({"step_s": 0}, "allowed: a number above 0"),
        ({"step_s": True}, "step_s is a boolean, not a number"),
        ({"values": 3}, "values is a number, not a list"),
        ({"samples": [[1]]}, "sample 1 must be [time, value]"),
        ({"samples": [[1, 1], [2, "x"]]}, "value 2 is text, not a number"),
        ({"start": 1, "step_s": 1, "values": [None]}, "values[0] is empty, not a number"),
        ({"values": ["x"]}, "value"),
    ],
)
def test_wrong_metrics_are_refused(served: ServedNode, change: dict[str, Any], said: str) -> None:
    """The message names the field."""
    document = {"series": "s", "start": "2026-01-01T00:00:00Z", "step_s": 1, "values": [1]}
    with pytest.raises(CommandRejected) as caught:
        served.client().write("POST", "/v1/metrics", {**document, **change})
    assert said in caught.value.message


def test_the_status_says_all_about_the_node(served: ServedNode) -> None:
    """Any token may see it; health needs none."""
    status = served.client().get("/v1/status").body
    assert (status["mode"], status["leader"], status["role"]) == ("NORMAL", "memory", "leader")
    assert status["members"][0]["is_leader"] is True
    for path in ("/livez", "/readyz"):
        assert raw(served, "GET", path)[0] == 200
    served.node.replicator.go_read_only()
    assert raw(served, "GET", "/livez")[0] == 200
    status_code, _, answer = raw(served, "GET", "/readyz")
    assert status_code == 503 and json.loads(answer)["reason"] == "read_only"


def test_a_node_that_has_not_applied_its_log_is_not_ready(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It lives and knows its leader, but what it shows is from before its start. Nothing is lost,
    so nobody is told to force anything."""
    look = served.node.replicator.status()
    starting = replace(look, mode=Mode.STARTING, last_contact_s=math.inf)
    monkeypatch.setattr(served.node.replicator, "status", lambda: starting)
    assert raw(served, "GET", "/livez")[0] == 200
    code, _, answer = raw(served, "GET", "/readyz")
    assert code == 503 and "has not applied its log yet" in json.loads(answer)["detail"]
    assert json.loads(answer)["reason"] == "not_applied" and b"force" not in answer


def test_what_went_wrong_is_counted(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """In /metrics as counters and in the status under the same names."""
    counts = {"leader_changes": 3, "failed_installs": 2, "peers_cut_off": 7}
    look = replace(served.node.replicator.status(), **counts)
    monkeypatch.setattr(served.node.replicator, "status", lambda: look)
    lines = raw(served, "GET", "/metrics")[2].decode().splitlines()
    status = served.client().get("/v1/status").body
    for name, count in counts.items():
        assert f"# TYPE heroctl_raft_{name}_total counter" in lines
        assert f"heroctl_raft_{name}_total {count}" in lines
        assert status[name] == count


def test_how_far_clocks_are_apart_is_told(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state's time and this node's clock in /metrics, every member's in the status."""
    look = served.node.replicator.status()
    members = tuple(replace(member, clock_ahead_s=-90.5) for member in look.members)
    look = replace(look, state_ahead_s=3600.0, members=members)
    monkeypatch.setattr(served.node.replicator, "status", lambda: look)
    lines = raw(served, "GET", "/metrics")[2].decode().splitlines()
    assert {"heroctl_state_ahead_seconds 3600.0", "heroctl_clock_ahead_seconds -90.5"} <= set(lines)
    status = served.client().get("/v1/status").body
    assert status["state_ahead_s"] == 3600.0
    assert [member["clock_ahead_s"] for member in status["members"]] == [-90.5]


def test_metrics_are_in_prometheus_format(served: ServedNode) -> None:
    """Every sample has a help and a type line before it, and the names that were promised."""
    served.node.jobs.put("web", {})
    status, headers, body = raw(served, "GET", "/metrics")
    assert (status, headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    lines = body.decode().splitlines()
    assert "heroctl_raft_has_quorum 1" in lines
    assert 'heroctl_state_rows{kind="jobs"} 1' in lines
    samples = [line for line in lines if not line.startswith("#")]
    names = {re.split("_bucket|_sum|_count|[{ ]", sample)[0] for sample in samples}
    for name in names:
        assert any(line.startswith(f"# TYPE {name} ") for line in lines)
        assert any(line.startswith(f"# HELP {name} ") for line in lines)


def test_writes_are_counted_by_how_long_they_took(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Buckets are cumulative: each has all that took at most so long; the last has every write."""
    counts = tuple(range(len(COMMIT_BOUNDS_S) + 1))
    look = replace(served.node.replicator.status(), commits=CommitTimes(counts, 1.5))
    monkeypatch.setattr(served.node.replicator, "status", lambda: look)
    lines = raw(served, "GET", "/metrics")[2].decode().splitlines()
    assert "# TYPE heroctl_raft_commit_seconds histogram" in lines
    assert 'heroctl_raft_commit_seconds_bucket{le="0.005"} 3' in lines  # 0 + 1 + 2
    assert f'heroctl_raft_commit_seconds_bucket{{le="+Inf"}} {sum(counts)}' in lines
    assert f"heroctl_raft_commit_seconds_count {sum(counts)}" in lines
    assert "heroctl_raft_commit_seconds_sum 1.500000" in lines


def test_the_process_tells_what_it_uses() -> None:
    """As ps and ls would say it."""
    facts = collect_process_metrics()
    assert 0 <= time.time() - facts["process_start_time_seconds"] < 24 * 3600
    assert 0 < facts["process_cpu_seconds_total"] <= time.process_time() + 1
    assert 10e6 < facts["process_resident_memory_bytes"] < 10e9
    with open("/dev/null"):
        assert collect_process_metrics()["process_open_fds"] == facts["process_open_fds"] + 1


def test_every_metric_has_its_line_in_the_docs() -> None:
    """And no other: the page is what an operator writes alarms by."""
    page = (Path(__file__).parents[3] / "docs/how-to/monitoring.md").read_text(encoding="utf-8")
    page = page.partition("## Prometheus metrics")[2].partition("\n## ")[0]
    assert set(re.findall(r"^\| `(\w+)`", page, re.MULTILINE)) == FAMILIES.keys()
