"""The metric history API, and a node's status, health checks and Prometheus metrics."""

from __future__ import annotations

import json
import math
import re
import time
from dataclasses import replace
from typing import Any

import pytest

from heroctl_core.base.clock import rfc3339
from heroctl_core.errors import CommandRejected, HeroctlError
from heroctl_core.raft.interface import COMMIT_BOUNDS_S, CommitTimes, Mode
from heroctl_core.server.metrics import FAMILIES, collect_process_metrics
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.paths import ROOT
from tests.harness.raw_http import send_raw


def test_metrics_are_written_and_queried(served: ServedNode) -> None:
    """A long list of values is split into several writes."""
    client = served.client()
    now_s = served.node.replicator.status().mode_since_ms // 60_000 * 60
    start_ms = (now_s - 6000 * 60) * 1000
    document = {
        "series": "node_cpu_percent", "labels": {"node": "n1"},
        "start": start_ms, "step_s": 60, "values": [i / 2 for i in range(6000)],
    }  # fmt: skip
    assert client.request("POST", "/v1/metrics", body=document).body["samples"] == 6000
    (listed,) = client.get("/v1/metrics").body["items"]
    assert (listed["series"], listed["labels"], listed["meta"]["value"]) == (
        "node_cpu_percent", {"node": "n1"}, 2999.5,
    )  # fmt: skip
    query = {"label.node": "n1", "since": listed["meta"]["last"]}
    (series,) = client.get("/v1/metrics/node_cpu_percent", query).body["items"]
    assert series["samples"] == [[listed["meta"]["last"], 2999.5]]
    assert client.get("/v1/metrics/node_cpu_percent", {"label.node": "n2"}).body["items"] == []
    again = {**series, "samples": [[listed["meta"]["last"], 7.25]]}
    client.request("POST", "/v1/metrics", body=again)
    (series,) = client.get("/v1/metrics/node_cpu_percent", query).body["items"]
    assert series["samples"][0][1] == 7.25


def test_range_query_aggregates_by_step(served: ServedNode) -> None:
    """The default aggregate is the mean, and `until` is exclusive."""
    client = served.client()
    start_ms = served.node.replicator.status().mode_since_ms // 3_600_000 * 3_600_000 - 7_200_000
    document = {"series": "s", "start": start_ms, "step_s": 60, "values": list(range(120))}
    client.request("POST", "/v1/metrics", body=document)

    def query_values(**query: object) -> list[float]:
        (series,) = client.get("/v1/metrics/s", query).body["items"]
        return [value for _, value in series["samples"]]

    assert query_values(step_s=3600) == [29.5, 89.5]
    assert query_values(step_s=3600, aggregate="max") == [59, 119]
    assert query_values(since=rfc3339(start_ms + 60_000), until=rfc3339(start_ms + 180_000)) == [
        1,
        2,
    ]
    for wrong in ({"step_s": 0}, {"step_s": 60, "aggregate": "sum"}):
        with pytest.raises(HeroctlError, match=r"step_s|aggregate is 'sum'; allowed: last, max"):
            client.get("/v1/metrics/s", wrong)


def test_batch_of_series_is_written_atomically(served: ServedNode) -> None:
    client = served.client()
    now_ms = served.node.replicator.status().mode_since_ms
    good = {"series": "a", "samples": [[now_ms, 1]]}
    batch = [good, {**good, "labels": {"node": "n1"}}, {**good, "series": "b"}]
    assert client.request("POST", "/v1/metrics", body=batch).body == {"revision": 1, "samples": 3}
    with pytest.raises(CommandRejected, match="c d"):
        client.request(
            "POST", "/v1/metrics", body=[{**good, "series": "new"}, {**good, "series": "c d"}]
        )
    assert [item.series for item in served.node.metrics.list()] == ["a", "a", "b"]


@pytest.mark.parametrize(
    ("change", "message"),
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
def test_invalid_metrics_error_names_the_field(
    served: ServedNode, change: dict[str, Any], message: str
) -> None:
    document = {"series": "s", "start": "2026-01-01T00:00:00Z", "step_s": 1, "values": [1]}
    with pytest.raises(CommandRejected) as caught:
        served.client().request("POST", "/v1/metrics", body={**document, **change})
    assert message in caught.value.message


def test_status_and_health_checks_reflect_the_node_mode(served: ServedNode) -> None:
    status = served.client().get("/v1/status").body
    assert (status["mode"], status["leader"], status["role"]) == ("NORMAL", "memory", "leader")
    assert status["members"][0]["is_leader"] is True
    for path in ("/livez", "/readyz"):
        assert send_raw(served, "GET", path)[0] == 200
    served.node.replicator.go_read_only()
    assert send_raw(served, "GET", "/livez")[0] == 200
    status_code, _, body = send_raw(served, "GET", "/readyz")
    assert status_code == 503 and json.loads(body)["reason"] == "read_only"


def test_node_is_not_ready_until_it_has_applied_its_log(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is lost, so the response must not suggest forcing anything."""
    raft_status = served.node.replicator.status()
    starting = replace(raft_status, mode=Mode.STARTING, last_contact_s=math.inf)
    monkeypatch.setattr(served.node.replicator, "status", lambda: starting)
    assert send_raw(served, "GET", "/livez")[0] == 200
    code, _, body = send_raw(served, "GET", "/readyz")
    assert code == 503 and "has not applied its log yet" in json.loads(body)["detail"]
    assert json.loads(body)["reason"] == "not_applied" and b"force" not in body


def test_raft_counters_appear_in_metrics_and_status(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts = {"leader_changes": 3, "failed_installs": 2, "peers_cut_off": 7}
    raft_status = replace(served.node.replicator.status(), **counts)
    monkeypatch.setattr(served.node.replicator, "status", lambda: raft_status)
    lines = served.client().get("/metrics").body.splitlines()
    status = served.client().get("/v1/status").body
    for name, count in counts.items():
        assert f"# TYPE heroctl_raft_{name}_total counter" in lines
        assert f"heroctl_raft_{name}_total {count}" in lines
        assert status[name] == count


def test_clock_skew_appears_in_metrics_and_status(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    raft_status = served.node.replicator.status()
    members = tuple(replace(member, clock_ahead_s=-90.5) for member in raft_status.members)
    raft_status = replace(raft_status, state_ahead_s=3600.0, members=members)
    monkeypatch.setattr(served.node.replicator, "status", lambda: raft_status)
    lines = served.client().get("/metrics").body.splitlines()
    assert {"heroctl_state_ahead_seconds 3600.0", "heroctl_clock_ahead_seconds -90.5"} <= set(lines)
    status = served.client().get("/v1/status").body
    assert status["state_ahead_s"] == 3600.0
    assert [member["clock_ahead_s"] for member in status["members"]] == [-90.5]


def test_every_metric_has_help_and_type_lines(served: ServedNode) -> None:
    served.node.jobs.put("web", {})
    bearer = f"Bearer {served.token()}"
    status, headers, body = send_raw(served, "GET", "/metrics", Authorization=bearer)
    assert (status, headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    lines = body.decode().splitlines()
    assert "heroctl_raft_has_quorum 1" in lines
    assert 'heroctl_state_rows{kind="jobs"} 1' in lines
    samples = [line for line in lines if not line.startswith("#")]
    names = {re.split("_bucket|_sum|_count|[{ ]", sample)[0] for sample in samples}
    for name in names:
        assert any(line.startswith(f"# TYPE {name} ") for line in lines)
        assert any(line.startswith(f"# HELP {name} ") for line in lines)


def test_commit_latency_histogram_is_cumulative(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts = tuple(range(len(COMMIT_BOUNDS_S) + 1))
    raft_status = replace(served.node.replicator.status(), commits=CommitTimes(counts, 1.5))
    monkeypatch.setattr(served.node.replicator, "status", lambda: raft_status)
    lines = served.client().get("/metrics").body.splitlines()
    assert "# TYPE heroctl_raft_commit_seconds histogram" in lines
    assert 'heroctl_raft_commit_seconds_bucket{le="0.005"} 3' in lines  # 0 + 1 + 2
    assert f'heroctl_raft_commit_seconds_bucket{{le="+Inf"}} {sum(counts)}' in lines
    assert f"heroctl_raft_commit_seconds_count {sum(counts)}" in lines
    assert "heroctl_raft_commit_seconds_sum 1.500000" in lines


def test_process_metrics_are_plausible() -> None:
    usage = collect_process_metrics()
    assert 0 <= time.time() - usage["process_start_time_seconds"] < 24 * 3600
    assert 0 < usage["process_cpu_seconds_total"] <= time.process_time() + 1
    assert 10e6 < usage["process_resident_memory_bytes"] < 10e9
    with open("/dev/null"):
        assert collect_process_metrics()["process_open_fds"] == usage["process_open_fds"] + 1


def test_documented_metrics_match_the_exported_ones() -> None:
    page = (ROOT / "docs/reference/alerts-and-metrics.md").read_text("utf-8")
    page = page.partition("## Prometheus metrics")[2].partition("\n## ")[0]
    assert set(re.findall(r"^\| `(\w+)`", page, re.MULTILINE)) == FAMILIES.keys()
