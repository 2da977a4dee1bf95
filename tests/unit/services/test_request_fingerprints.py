"""A known request id answers a retry with the first outcome, and refuses any other write."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import replace

import pytest

from heroctl_core import Extension, limits
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import Conflict, NotFound
from heroctl_core.raft.requests.proposals import Proposals
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.compatibility import OLDEST_SCHEMA
from heroctl_core.state.envelope import required_schema
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Rejected, Stamp
from heroctl_core.state.requests import RequestTable
from tests.harness.in_memory.memory_node import serve
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.simulation.machine import load_dump

REUSED = "already used for a different write"
RULES = [{"resource": "job", "name": "*", "actions": ["read"]}]
KEY = {"request_id": "deploy-4"}


def transact(cp, value):
    parts = [cp.secrets.put_command("t", value), cp.jobs.expectation("none", 0)]
    return cp.transaction(parts, **KEY)


WRITES = {
    "job": lambda cp: cp.jobs.put("web", {"n": 3}, **KEY),
    "other job": lambda cp: cp.jobs.put("worker", {"n": 3}, **KEY),
    "other spec": lambda cp: cp.jobs.put("web", {"n": 4}, **KEY),
    "revert": lambda cp: cp.jobs.revert("web", **KEY),
    "secret": lambda cp: cp.secrets.put("db", "one", **KEY),
    "other value": lambda cp: cp.secrets.put("db", "two", **KEY),
    "transaction": lambda cp: transact(cp, "one"),
    "other transaction": lambda cp: transact(cp, "two"),
    "token": lambda cp: cp.acl.put_token("ci", [], **KEY),
    "deletion": lambda cp: cp.acl.delete_token("ci", **KEY),
    "call": lambda cp: cp.extensions["flags"].call(b"a=on", **KEY),
    "other call": lambda cp: cp.extensions["flags"].call(b"a=off", **KEY),
}


@pytest.mark.parametrize("first", WRITES)
def test_only_the_same_write_gets_the_first_outcome(catalogue, replicator, first):
    for number in (1, 2):
        catalogue.jobs.put("web", {"n": number})
    catalogue.acl.put_policy("readers", RULES)
    catalogue.acl.put_token("ci", ["readers"])
    revision = WRITES[first](catalogue).revision
    for other in WRITES.keys() - {first}:
        with pytest.raises(Conflict, match=REUSED):
            WRITES[other](catalogue)
    assert replicator.machine.revision == revision
    catalogue.secrets.put("db", "newer")  # The retry of a secret then has another ciphertext.
    assert WRITES[first](catalogue).revision == revision
    assert replicator.machine.revision == revision + 1
    catalogue.calls.close()


def test_order_of_labels_does_not_matter(catalogue):
    written = catalogue.jobs.put("web", {}, labels={"a": "1", "b": "2"}, **KEY)
    assert catalogue.jobs.put("web", {}, labels={"b": "2", "a": "1"}, **KEY) == written


def test_id_of_a_refused_write_is_known_too(catalogue):
    with pytest.raises(NotFound):
        catalogue.jobs.delete("web", **KEY)
    with pytest.raises(Conflict, match=REUSED):
        catalogue.jobs.put("web", {}, **KEY)


def test_call_that_the_leader_runs_in_parts_keeps_its_fingerprint():
    large = Extension(
        "large", lambda _, keys, __: dict.fromkeys(keys.decode(), bytes(limits.ROW_BYTES))
    )
    machine = StateMachine()
    machine.register([large])
    catalogue = Catalogue(InMemoryReplicator(machine=machine), Keyring.create, extensions=[large])
    table = catalogue.extensions["large"]
    assert table.call(b"abc", **KEY).revision == table.call(b"abc", **KEY).revision == 1
    with pytest.raises(Conflict, match=REUSED):
        table.call(b"xyz", **KEY)
    catalogue.calls.close()
    assert machine.count("ext-large") == 3


def prepare_put(catalogue, value, request_id="deploy-4", actor=OPERATOR):
    return catalogue.writer.prepare(catalogue.settings.put_command("a", value), actor, request_id)


def test_raft_snapshot_keeps_fingerprints_and_the_audit_log_has_none(catalogue, replicator):
    catalogue.acl.put_policy("readers", RULES, actor=replace(OPERATOR, source="10.0.0.9"), **KEY)
    loaded = load_dump(StateMachine(), replicator.machine.dump())
    outcome = loaded.apply(prepare_put(catalogue, 1).envelope, Stamp(9, replicator.time_ms()))
    assert isinstance(outcome, Rejected) and REUSED in outcome.message
    assert [record[4] for record in loaded.audit.iter_newest_first()] == ["10.0.0.9"]


def test_fingerprints_leave_with_their_outcomes():
    table = RequestTable()
    table.record(b"a" * 16, 0, 0, Applied(1), "key-1")
    table.record(b"b" * 16, 0, 0, Rejected("invalid", "no", 1), "key-2")
    table.record(b"c" * 16, 10**9, 10**9, Applied(2))
    assert b"key-" not in table.to_bytes()


def test_pending_write_does_not_get_the_outcome_of_another_with_its_id(catalogue, clock):
    proposals = Proposals(clock, lambda: None)
    first, second = prepare_put(catalogue, 1), prepare_put(catalogue, 2)
    futures = [proposals.submit(w.envelope, w.scoped_id, Future()) for w in (first, second, first)]
    proposals.drain_inbox()
    conflict = Rejected("conflict", REUSED, 1)
    for write, outcome in ((first, Applied(1)), (second, conflict)):
        proposals.resolve(write.scoped_id, outcome, write.envelope)
    proposals.notify_callers()
    assert [future.result(0) for future in futures] == [Applied(1), conflict, Applied(1)]


def test_fingerprint_needs_the_key_and_a_retry_survives_a_new_key(catalogue, replicator):
    other = Catalogue(replicator, Keyring.create, derive_key=lambda _: b"new key")
    assert prepare_put(catalogue, 1).fingerprint[4:] != prepare_put(other, 1).fingerprint[4:]
    assert catalogue.settings.put("a", 1, **KEY) == other.settings.put("a", 1, **KEY)


def test_writes_beside_an_older_member_have_no_fingerprint(catalogue, replicator, monkeypatch):
    assert required_schema(prepare_put(catalogue, 1).envelope) == 12
    status = replace(replicator.status(), _schemas=(("old", 11),))
    monkeypatch.setattr(replicator, "status", lambda: status)
    assert required_schema(prepare_put(catalogue, 1).envelope) < 12
    command = catalogue.jobs.put_command("web", {})
    write = catalogue.writer.prepare(command, OPERATOR, "deploy-4")
    assert required_schema(write.envelope) == OLDEST_SCHEMA


def test_clients_have_their_callers_ids_checked_but_not_their_own(tmp_path):
    with serve(tmp_path) as served:
        client = served.client(served.token())
        client.settings.put("a", 1)
        client.submit(client.settings.put_command("b", 1)).result()
        assert not served.node.replicator.machine.dump().requests._fingerprints
        for request_id in ("deploy-4", b"\xff" * 16, "ff" + "0" * 30):
            written = client.jobs.put("web", {}, request_id=request_id)
            command = client.jobs.put_command("web", {})
            assert client.submit(command, request_id).result().revision == written.revision
            with pytest.raises(Conflict, match=REUSED):
                client.acl.delete_token("test", request_id=request_id)
        assert client.acl.tokens.get("test")
