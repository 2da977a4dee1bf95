"""`heroctl audit`: the table, the stream, and the check."""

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
from tests.harness.memory_node import ServedNode


@pytest.fixture
def archive(served: ServedNode, cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A snapshot of two writes, which is the third record, with its key at hand."""
    key = tmp_path / "backup.key"
    key.write_bytes(base64.b64encode(bytes(range(32))))  # memory_node.KEY
    key.chmod(0o600)
    monkeypatch.setenv("HEROCTL_KEY_FILE", str(key))
    served.node.jobs.put("web", {})
    served.node.acl.put_policy("all", [])
    assert cli("snapshot", "save", tmp_path / "snap.tar.gz").code == 0
    return tmp_path / "snap.tar.gz"


def test_tail_shows_who_did_what(served: ServedNode, cli: Any) -> None:
    """One line for each record, the newest last; -n cuts, --rights leaves the jobs out."""
    served.node.acl.put_policy("all", [])
    served.node.jobs.put("web", {})
    served.node.jobs.put("db", {})
    head, *lines = cli("audit", "tail", "-n", 2).out.splitlines()
    assert head.split() == ["TIME", "REVISION", "ACTOR", "SOURCE", "WHAT", "RESULT"]
    shown = [re.split(r" {2,}", line)[1:] for line in lines]
    assert shown == [
        [revision, "operator", "local", f"put job {name}", "applied"]
        for revision, name in (("2", "web"), ("3", "db"))
    ]
    [only] = json.loads(cli("audit", "tail", "--rights", "-o", "json").out)
    assert only["what"] == ["put policy all"]


def test_a_deletion_has_the_revision_that_it_made(served: ServedNode, cli: Any) -> None:
    """The state just before it is the one that has the job. What was refused made no revision."""
    served.node.jobs.put("web", {})
    before = served.node.status().revision
    served.node.jobs.delete("web")
    with pytest.raises(CommandRejected):
        served.node.jobs.delete("web")
    shown = [re.split(r" {2,}", line)[1::3] for line in cli("audit", "tail").out.splitlines()]
    assert shown[2:] == [[str(before + 1), "delete job web"], ["-", "delete job web"]]


def test_many_rows_of_one_write_are_counted(served: ServedNode, cli: Any) -> None:
    """Or each line would be as wide as the longest. JSON has all names, a few are told always."""
    puts = [served.node.jobs.put_command(f"job-{n}", {}) for n in range(200)]
    nodes = [served.node.nodes.put_command("n1", address="10.0.0.1")]
    served.node.transaction([*puts, *nodes])
    served.node.transaction([served.node.jobs.delete_command(f"job-{n}") for n in range(2)])
    lines = cli("audit", "tail").out.splitlines()
    shown = [re.split(r" {2,}", line)[4] for line in lines[1:]]
    assert shown == ["put 200 jobs, put 1 node", "delete job job-0, delete job job-1"]
    assert max(map(len, lines)) < 100
    told = json.loads(cli("audit", "tail", "-o", "json").out)
    assert len(told[0]["what"]) == 201


def test_follow_goes_on_until_it_is_stopped(served: ServedNode) -> None:
    """First what is there, then what comes, each once; Ctrl-C ends it with 130."""
    served.node.jobs.put("first", {})
    command = [sys.executable, "-m", "heroctl_cli", "audit", "tail", "-f", "-o", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert json.loads(process.stdout.readline())["what"] == ["put job first"]
        served.node.jobs.put("second", {})
        assert json.loads(process.stdout.readline())["what"] == ["put job second"]
        process.send_signal(signal.SIGINT)
        assert process.wait(10) == 130


def test_verify_compares_with_an_archive(served: ServedNode, cli: Any, archive: Path) -> None:
    """The log has gone on since then; one that was changed, also to the last byte, does not fit."""
    served.node.jobs.put("db", {})
    done = cli("audit", "verify", archive)
    assert (done.code, done.out) == (0, "audit log: ok up to record 4\n")
    audit = served.node.replicator.machine.audit
    audit.writes.pending[0] = (*audit.writes.pending[0][:3], "somebody else", "", 1, "web", None)
    assert cli("audit", "verify").code == 0  # it is whole in itself: only the archive knows better
    done = cli("audit", "verify", archive)
    assert done.code == 7
    assert "the records up to 3 have changed since the archive was made" in done.err


def test_verify_says_where_it_breaks(served: ServedNode, cli: Any) -> None:
    """Exit code 7, and which record."""
    for name in ("a", "b", "c"):
        served.node.jobs.put(name, {})
    del served.node.replicator.machine.audit.writes.pending[1]
    done = cli("audit", "verify")
    assert (done.code, done.out) == (7, "")
    assert "the audit log is damaged: record 2 is missing" in done.err
