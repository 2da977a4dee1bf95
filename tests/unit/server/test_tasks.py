"""Scheduled tasks over HTTP: claiming, finishing, listing, running and pausing."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import build_path
from heroctl_core.errors import CommandRejected
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.names import TASK_LOCK_PREFIX
from tests.harness.in_memory.memory_node import ServedNode

CLAIM = {
    "cron": "0 * * * *",
    "zone": "Europe/Berlin",
    "late_s": None,
    "on_lost": "leave",
    "runner": "batch:7",
    "fence": 1,
}


@pytest.fixture
def served(served: ServedNode) -> ServedNode:
    """Return the node with the task lock held at the fencing token that `CLAIM` uses."""
    served.node.submit(TakeLock(TASK_LOCK_PREFIX + "a/b", b"l" * 16, "batch:7", 120_000)).result()
    return served


def test_client_claims_finishes_pauses_and_deletes_a_task(served: ServedNode) -> None:
    client = served.client()

    def claim() -> dict[str, Any] | None:
        run: dict[str, Any] | None = client.request("POST", "/v1/task-claim/a/b", body=CLAIM).body[
            "run"
        ]
        return run

    assert claim() is None
    requested = client.request("POST", "/v1/task-run/a/b", body={}, request_id="ab" * 16).body
    assert (requested["state"], requested["by"]) == ("requested", "local:0")
    run = claim()
    assert run is not None
    again = client.request("POST", "/v1/task-run/a/b", body={}, request_id="ab" * 16).body
    assert again == {
        **requested,
        **{key: again[key] for key in ("state", "runner", "fence", "noted_at")},
    }
    assert again["state"] == "running"
    name = {key: run[key] for key in ("due_ms", "attempt", "fence")}
    client.request("POST", "/v1/task-end/a/b", body={**name, "state": "failed", "error": "code 3"})
    [task] = client.get("/v1/tasks").body["items"]
    assert task == client.get("/v1/tasks/a/b").body
    assert (task["name"], task["zone"], task["paused_by"]) == ("a/b", "Europe/Berlin", None)
    [last_run] = task["runs"]
    assert (last_run["state"], last_run["error"], last_run["runner"]) == (
        "failed",
        "code 3",
        "batch:7",
    )
    assert client.request("PUT", "/v1/task-pause/a/b", body={"paused": True}).body == {
        "paused": True
    }
    assert client.get("/v1/tasks/a/b").body["paused_by"] == "local:0"
    client.request("PUT", "/v1/task-pause/a/b", body={"paused": False})
    assert client.get("/v1/tasks/a/b").body["paused_by"] is None
    served.node.locks.drop(TASK_LOCK_PREFIX + "a/b", now=True)
    client.request("DELETE", "/v1/tasks/a/b")
    assert client.get("/v1/tasks").body["items"] == []


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"cron": "0 3 * *"}, "has 4 fields"),
        ({"cron": 3}, "cron is a number, not text"),
        ({"zone": "Mars"}, "is not a time zone"),
        ({"late_s": -1}, "late_s is -1"),
        ({"on_lost": "panic"}, "allowed: leave, again"),
        ({"fence": 0}, "fence must be the revision"),
        ({"late_secs": 1}, "unknown field late_secs"),
    ],
)
def test_invalid_claim_error_names_the_field(
    served: ServedNode, change: dict[str, Any], message: str
) -> None:
    with pytest.raises(CommandRejected) as refusal:
        served.client().request("POST", "/v1/task-claim/a", body=CLAIM | change)
    assert message in refusal.value.message


@pytest.mark.parametrize("change", [{"state": "lost"}, {"due_ms": "now"}, {"error": 3}])
def test_invalid_run_result_is_rejected(served: ServedNode, change: dict[str, Any]) -> None:
    """It would corrupt the record that scheduling relies on."""
    end = {"due_ms": 1, "attempt": 1, "fence": 1, "state": "done"}
    with pytest.raises(CommandRejected, match=r"end: |due_ms is text|error is a number"):
        served.client().request("POST", "/v1/task-end/a", body=end | change)


def test_task_metrics_escape_the_task_name(served: ServedNode) -> None:
    served.node.submit(
        TakeLock(TASK_LOCK_PREFIX + 'say "hi"', b"m" * 16, "batch:7", 120_000)
    ).result()
    served.client().request(
        "POST", build_path("task-claim", 'say "hi"'), body={**CLAIM, "fence": 2}
    )
    text = served.client().get("/metrics").body
    assert 'heroctl_task_last_success_timestamp_seconds{task="say \\"hi\\""} 0' in text
    assert 'heroctl_task_next_run_timestamp_seconds{task="say \\"hi\\""} ' in text


def test_claim_needs_only_the_fields_that_the_schema_requires(served: ServedNode) -> None:
    body = {field: CLAIM[field] for field in ("cron", "runner", "fence")}
    assert served.client().request("POST", "/v1/task-claim/mail", body=body).body["run"] is None
