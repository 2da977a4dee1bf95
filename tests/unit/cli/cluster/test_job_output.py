"""Reading a job's output while nodes fail."""

from __future__ import annotations

from base64 import b64encode
from typing import Any, cast

import pytest

from heroctl_cli.cluster.job_output import OutputReader, fetch_failure_output
from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import HeroctlError, NotApplied, OutcomeUnknown, Unreachable


@pytest.mark.parametrize("error", [NotApplied, OutcomeUnknown, Unreachable])
def test_reader_continues_at_its_offset_after_a_node_fails(
    monkeypatch: pytest.MonkeyPatch, error: type[HeroctlError]
) -> None:
    is_down = iter([False, True, False])

    def poll(_api: TypedApi, _job: str, request: dict[str, Any]) -> dict[str, object]:
        if next(is_down):
            raise error("the node is gone")
        data = b"one\ntwo\n"[request["offset"] :][:4]
        return {"data": b64encode(data).decode(), "ending": None, "silent_s": 0}

    monkeypatch.setattr(TypedApi, "poll_job_logs", poll)
    reader = OutputReader(cast("Client", None), "web", "m1", follow=True)
    assert [reader.read_lines() for _ in range(3)] == [["one"], [], ["two"]]


def test_output_of_an_agent_that_cannot_mask_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such an agent takes the request for one of a version that it does not have."""
    chunk = {"data": "", "ending": {}, "silent_s": 0}
    monkeypatch.setattr(TypedApi, "poll_job_logs", lambda *_: chunk)
    with Client("unix:/absent.sock") as client:
        heading, _ = fetch_failure_output(client, "web", "0123456789ab", "m1")
    assert "is unknown: its agent is too old to mask secrets" in heading
