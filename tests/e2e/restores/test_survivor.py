"""The runbook for a lost quorum, on embedded members of which the survivor has missed writes."""

from __future__ import annotations

import re
import shlex
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import Denied, NoLeader, NotFound, ReadOnly
from heroctl_core.raft.consensus import elections
from heroctl_core.raft.requests import reads
from tests.harness.polling import DEADLINE_S, wait

RUNBOOKS = (Path(__file__).parents[3] / "docs/how-to/runbooks.md").read_text()
CONFIRMED = ("--yes", "--confirm-cluster", "heroctl")


def list_commands(heading):
    """Return the words of each command in a section of the runbooks."""
    section = re.split(r"\n##+ ", RUNBOOKS.split(f"\n### {heading}\n")[1])[0]
    return [line.split() for line in re.findall(r"\$ sudo heroctl (.*)", section)]


@pytest.fixture
def open_member(tmp_path, monkeypatch):
    (directory := tmp_path / "the service").mkdir()
    monkeypatch.chdir(directory)
    generate_key_file("key")
    Path("far").mkdir()
    addresses = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
    with ExitStack() as nodes:

        def open_member(number, wait_s=0, **options):
            node = ControlPlane.open(
                data_dir=f"n{number}",
                key_file="key",
                listen=addresses[number],
                peers=addresses,
                wait_s=wait_s,
                **options,
            )
            return nodes.enter_context(node)

        yield open_member


def form_cluster(open_member, **options):
    members = [open_member(number, **options) for number in range(3)]
    wait(lambda: all(member.status().is_ready for member in members))
    return members


def test_writes_of_a_returning_member_are_restored(open_member, heroctl, monkeypatch, caplog):
    survivor, returning, lost = form_cluster(open_member)
    wait(lambda: survivor.jobs.put("web", {"replicas": 1}))
    survivor.close()
    wait(lambda: returning.jobs.put("billing", {"replicas": 3}))
    wait(lambda: returning.secrets.put("db", b"example"))
    returning.close()
    lost.close()

    save, inspect = list_commands("Comparing stopped members")
    positions = []
    for member in ("n1", "n0"):
        monkeypatch.setenv("HEROCTL_DATA_DIR", member)
        heroctl(*save, "--overwrite")
        found = re.search(r"revision  (\d+) of generation 1\nterm      (\d+)", heroctl(*inspect))
        positions.append((int(found[2]), int(found[1])))
    assert positions[0] > positions[1]

    # The operator chooses the wrong member.
    heroctl("snapshot", "restore", "emergency.tar.gz", "--force-bootstrap", *CONFIRMED)
    survivor = open_member(0, DEADLINE_S)
    with pytest.raises(NotFound):
        open_member(1, DEADLINE_S).jobs.get("billing")

    # The logged command needs no key, and an address in the environment does not redirect it.
    (logged,) = re.findall(r"to read that data, run: heroctl (.*)", caplog.text)
    *save_words, quarantined = shlex.split(logged)
    save, diff, restore = list_commands("Writes of a returning member")
    assert save[:-1] == save_words
    with monkeypatch.context() as environment:
        environment.setenv("HEROCTL_ADDR", survivor.address)
        assert quarantined in heroctl(*save_words, f"{quarantined}-typo", code=2)
        heroctl(*save_words, quarantined)
    assert re.findall(r"added +(\w+ \w+)", heroctl(*diff)) == ["job billing", "secret db"]
    heroctl(*restore, "secret/db")
    assert survivor.jobs.get("billing").spec == {"replicas": 3}
    assert survivor.secrets.get("db").value == b"example"

    save = ("snapshot", "save", "copy.tar.gz", "--data-dir")
    assert "--upload" in heroctl(*save, quarantined, "--upload", code=2)
    assert "--addr" in heroctl(*save, quarantined, "--addr", survivor.address, code=2)
    heroctl(*save, next(Path("n1/generations").iterdir()), code=3)  # Its node is writing to it.
    copy = shutil.copytree(quarantined, "quarantine/copy")
    assert "--key-file" in heroctl(*save, copy, code=8)
    assert "2 jobs, 1 secrets" in heroctl(*save, copy, "--key-file", "key")


@pytest.mark.parametrize("is_stopped", [False, True])
def test_write_whose_commit_the_survivor_never_saw_is_kept(
    open_member, heroctl, monkeypatch, is_stopped
):
    members = form_cluster(open_member)
    leader = wait(lambda: next((m for m in members if m.status().raft.role == "leader"), None))
    survivor, lost = (member for member in members if member is not leader)
    number = members.index(survivor)
    node = survivor._runtime.node
    has_timed_out = elections.Elections.has_timed_out
    monkeypatch.setattr(  # The survivor stays a follower, even on a busy machine.
        elections.Elections,
        "has_timed_out",
        lambda timer: timer is not node.elections and has_timed_out(timer),
    )
    lost.close()
    receive = node.receive

    def receive_until_stored(sender, frame):
        is_stored = any(b"billing" in data for data, _, _ in node.log.entries)
        return None if is_stored else receive(sender, frame)

    monkeypatch.setattr(node, "receive", receive_until_stored)
    leader.within(DEADLINE_S).jobs.put("billing", {"replicas": 3})
    leader.close()
    wait(lambda: not survivor.status().has_quorum)

    monkeypatch.setenv("HEROCTL_DATA_DIR", f"n{number}")
    with pytest.raises(NotFound):
        survivor.jobs.get("billing", consistency="stale")
    assert survivor.snapshot.save("python.tar.gz").counts["jobs"] == 1
    if is_stopped:
        survivor.close()
    assert "1 jobs" in heroctl("snapshot", "save", "emergency.tar.gz")
    restored = heroctl("snapshot", "restore", "emergency.tar.gz", "--force-bootstrap", *CONFIRMED)
    assert "may not have been acknowledged" not in restored
    if is_stopped:
        survivor = open_member(number, DEADLINE_S)
    wait(lambda: survivor.status().is_ready)
    assert survivor.jobs.get("billing").spec == {"replicas": 3}


def test_refusals_without_a_quorum_name_the_next_step(open_member, heroctl, monkeypatch):
    survivor, *others = form_cluster(open_member, backup="far")
    wait(lambda: survivor.jobs.put("web", {"replicas": 1}))
    acl = survivor.within(DEADLINE_S).acl
    acl.policies.put("none", [{"resource": "job", "name": "x", "actions": ["read"]}])
    actor = acl.authenticate(acl.tokens.put("ci", ["none"]).text)
    for other in others:
        other.close()
    wait(lambda: not survivor.status().has_quorum)
    with pytest.raises(ReadOnly) as refusal:
        survivor.jobs.get("web")
    assert re.search('consistency="stale".*--force-bootstrap', refusal.value.hint)
    assert survivor.jobs.get("web", consistency="stale").spec == {"replicas": 1}
    with pytest.raises(ReadOnly) as refusal:
        survivor.jobs.put("web", {})
    assert "stale" not in refusal.value.hint
    with pytest.raises(Denied):
        survivor.jobs.put("web", {}, actor=actor)

    monkeypatch.setenv("HEROCTL_DATA_DIR", "n0")
    assert re.search("fail +schedule +backups are on hold", heroctl("backup", "doctor", code=1))
    heroctl("snapshot", "save", "emergency.tar.gz")
    heroctl("snapshot", "restore", "emergency.tar.gz", "--force-bootstrap", "--paused", *CONFIRMED)
    wait(lambda: survivor.status().is_ready)
    findings = heroctl("backup", "doctor", code=1)
    assert "next at" not in findings and findings.count("backups are on hold") == 2
    assert "next run: on hold" in heroctl("backup", "status", code=1)
    assert "on hold while" in heroctl("backup", "status", "-o", "json", code=1)
    assert "on hold while" in heroctl("backup", "schedule")
    assert "suspended" in heroctl("alert", "list")
    (command,) = re.findall(r"run: heroctl (.*)", heroctl("cluster", "resume"))
    assert command in findings and command in heroctl("cluster", "resume", code=9)
    assert "on hold" not in heroctl(*command.split()) + heroctl("backup", "schedule")
    assert "next at" in heroctl("backup", "doctor")
    wait(lambda: list(Path("far").glob("*-g2-*.tar.gz")))


def test_declaration_is_not_a_remedy_for_a_later_loss(open_member, heroctl, monkeypatch):
    for member in form_cluster(open_member):
        member.close()
    monkeypatch.setenv("HEROCTL_DATA_DIR", "n0")
    heroctl("snapshot", "save", "emergency.tar.gz")
    heroctl("snapshot", "restore", "emergency.tar.gz", "--others-destroyed", *CONFIRMED)
    survivor = open_member(0, DEADLINE_S)
    with open_member(1, DEADLINE_S) as other:
        wait(lambda: other.status().is_ready and survivor.status().raft.fencing == "serving")
        heroctl("cluster", "resume", "--others-destroyed")
    wait(lambda: not survivor.status().has_quorum)
    assert "is read-only" in heroctl("cluster", "resume", "--others-destroyed", code=9)


def test_read_that_waits_for_the_first_quorum_suggests_a_stale_read(open_member, monkeypatch):
    monkeypatch.setattr(elections, "FIRST_QUORUM_S", 10 * DEADLINE_S)
    for member in form_cluster(open_member):
        member.close()
    monkeypatch.setattr(reads, "READ_TIMEOUT_S", 0.0)
    with pytest.raises(NoLeader) as refusal:
        open_member(0).jobs.list()
    assert 'consistency="stale"' in refusal.value.hint
