"""Tests for `heroctl audit tail` and `heroctl audit verify`."""

from __future__ import annotations

import base64
import json
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.errors import CommandRejected
from tests.harness.in_memory.memory_node import ServedNode


@pytest.fixture
def archive(served: ServedNode, cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Save a snapshot after two writes, as the third audit record, and provide its key."""
    key = tmp_path / "backup.key"
    key.write_bytes(base64.b64encode(bytes(range(32))))  # memory_node.KEY
    key.chmod(0o600)
    monkeypatch.setenv("HEROCTL_KEY_FILE", str(key))
    served.node.jobs.put("web", {})
    served.node.acl.put_policy("all", [])
    assert cli("snapshot", "save", tmp_path / "snap.tar.gz").code == 0
    return tmp_path / "snap.tar.gz"


def test_tail_shows_actor_and_action_and_can_filter(served: ServedNode, cli: Any) -> None:
    served.node.acl.put_policy("all", [])
    served.node.jobs.put("web", {})
    served.node.jobs.put("db", {})
    head, *lines = cli("audit", "tail", "-n", 2).out.splitlines()
    assert head.split() == ["TIME", "REVISION", "ACTOR", "SOURCE", "WHAT", "RESULT"]
    shown = [re.split(r" {2,}", line)[1:] for line in lines]
    assert shown == [
        [revision, "node", "local", f"put job {name}", "applied"]
        for revision, name in (("2", "web"), ("3", "db"))
    ]
    [only] = json.loads(cli("audit", "tail", "--rights", "-o", "json").out)
    assert only["what"] == ["put policy all"]


def test_deletion_shows_its_revision_and_rejection_shows_none(served: ServedNode, cli: Any) -> None:
    served.node.jobs.put("web", {})
    before = served.node.status().revision
    served.node.jobs.delete("web")
    with pytest.raises(CommandRejected):
        served.node.jobs.delete("web")
    shown = [re.split(r" {2,}", line)[1::3] for line in cli("audit", "tail").out.splitlines()]
    assert shown[2:] == [[str(before + 1), "delete job web"], ["-", "delete job web"]]


def test_large_transaction_is_summarized_in_the_table(served: ServedNode, cli: Any) -> None:
    """This keeps lines short. JSON output lists every name."""
    puts = [served.node.jobs.put_command(f"job-{n}", {}) for n in range(200)]
    nodes = [served.node.nodes.put_command("n1", address="10.0.0.1")]
    served.node.transaction([*puts, *nodes])
    served.node.transaction([served.node.jobs.delete_command(f"job-{n}") for n in range(2)])
    lines = cli("audit", "tail").out.splitlines()
    shown = [re.split(r" {2,}", line)[4] for line in lines[1:]]
    assert shown == ["put 200 jobs, put 1 node", "delete job job-0, delete job job-1"]
    assert max(map(len, lines)) < 100
    result = json.loads(cli("audit", "tail", "-o", "json").out)
    assert len(result[0]["what"]) == 201


@pytest.mark.process
def test_follow_streams_records_until_interrupted(served: ServedNode) -> None:
    served.node.jobs.put("first", {})
    command = [sys.executable, "-m", "heroctl_cli", "audit", "tail", "-f", "-o", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert json.loads(process.stdout.readline())["what"] == ["put job first"]
        served.node.jobs.put("second", {})
        assert json.loads(process.stdout.readline())["what"] == ["put job second"]
        process.send_signal(signal.SIGINT)
        assert process.wait(10) == 130


def test_verify_detects_rewritten_records_using_an_archive(
    served: ServedNode, cli: Any, archive: Path
) -> None:
    served.node.jobs.put("db", {})
    done = cli("audit", "verify", archive)
    assert (done.code, done.out) == (0, "audit log: ok up to record 4\n")
    audit = served.node.replicator.machine.audit
    audit.writes.pending[0] = (*audit.writes.pending[0][:3], "somebody else", "", 1, "web", None)
    # The log is self-consistent; only the archive reveals the change.
    assert cli("audit", "verify").code == 0
    done = cli("audit", "verify", archive)
    assert done.code == 7
    assert "the records up to 3 have changed since the archive was made" in done.err


def test_verify_names_the_missing_record(served: ServedNode, cli: Any) -> None:
    for name in ("a", "b", "c"):
        served.node.jobs.put(name, {})
    del served.node.replicator.machine.audit.writes.pending[1]
    done = cli("audit", "verify")
    assert (done.code, done.out) == (7, "")
    assert "the audit log is damaged: record 2 is missing" in done.err
