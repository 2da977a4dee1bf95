"""Writes and reads with a missing quorum, a lost outcome, a timeout or bad arguments."""

from __future__ import annotations

import pickle
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from inspect import signature
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.errors import CommandRejected, NodeFault, OutcomeUnknown, ReadOnly, UsageError
from heroctl_core.raft.interface import Mode
from heroctl_core.services.access_control.authorization import OPERATOR, Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.writes import Written
from heroctl_core.state.commands import Command, DeleteJob, PutJob
from heroctl_core.state.envelope import REQUEST_ID_BYTES, decode, new_request_id, request_stamp_ms
from heroctl_core.state.outcome import Applied, Rejected
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator


def test_read_only_node_serves_only_stale_reads(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    catalogue.jobs.put("web", {"a": 1})
    replicator.go_read_only()
    assert replicator.status().mode is Mode.READ_ONLY
    for call in (
        lambda: catalogue.jobs.put("web", {}),
        lambda: catalogue.jobs.get("web"),
        lambda: catalogue.jobs.list(),
        lambda: catalogue.metrics.get("cpu"),
    ):
        with pytest.raises(ReadOnly):
            call()
    assert catalogue.jobs.get("web", consistency="stale").spec == {"a": 1}
    assert len(catalogue.jobs.list(consistency="stale")) == 1
    replicator.go_normal()
    assert catalogue.jobs.put("web", {}) == Written(2)


def test_full_state_refuses_growth_but_accepts_deletes_and_retries(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unlimited growth would crash every node, and again on each restart."""
    request_id = catalogue.writer.new_request_id()
    filled = catalogue.jobs.put("web", {"a": "x" * 1000}, request_id=request_id)
    monkeypatch.setattr(limits, "STATE_BYTES", 500)
    assert catalogue.jobs.put("web", {"a": "x" * 1000}, request_id=request_id) == filled
    put = catalogue.jobs.put_command("api", {"a": "x" * 2000})
    delete = catalogue.jobs.delete_command("web")
    for write in (catalogue.submit, lambda command: catalogue.transaction([delete, command])):
        with pytest.raises(CommandRejected, match="bytes, the limit is 500") as caught:
            write(put)
        assert caught.value.reason == "too_large"
    catalogue.transaction([delete])
    catalogue.jobs.put("api", {})


def test_request_ids_are_unique_across_threads(catalogue: Catalogue) -> None:
    """The test uses up the buffer of random bytes several times."""
    with ThreadPoolExecutor(8) as pool:
        ids = list(pool.map(lambda _: catalogue.writer.new_request_id(), range(2000)))
    assert len({request_id[6:] for request_id in ids}) == len(ids)
    assert {len(request_id) for request_id in ids} == {REQUEST_ID_BYTES}
    assert {request_stamp_ms(request_id, 0) for request_id in ids} == {request_stamp_ms(ids[0], 0)}


def test_retry_after_a_lost_outcome_returns_the_first_outcome(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    request_id = catalogue.writer.new_request_id()
    replicator.lose_outcomes()
    with pytest.raises(OutcomeUnknown) as unknown:
        catalogue.jobs.put("web", {}, expect=0, request_id=request_id)
    assert unknown.value.request_id == request_id
    replicator.lose_outcomes(losing=False)
    catalogue.jobs.put("other", {})
    clock.advance(30)
    assert catalogue.jobs.put("web", {}, expect=0, request_id=request_id) == Written(1)
    assert replicator.machine.revision == 2


def test_retry_after_the_outcome_expired_is_rejected(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    """A request id contains its creation time, so a late retry cannot be applied twice."""
    request_id = catalogue.writer.new_request_id()
    catalogue.jobs.put("web", {}, request_id=request_id)
    clock.advance(limits.REQUEST_AGE_MS / 1000 + 1)
    catalogue.jobs.put("other", {})
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.put("web", {}, request_id=request_id)
    assert caught.value.reason == "request_expired"
    assert replicator.machine.revision == 2


def test_request_id_without_a_timestamp_is_accepted(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    assert catalogue.jobs.put("web", {}, request_id=b"\xff" * 16) == Written(1)
    assert catalogue.jobs.put("web", {}, request_id=b"\xff" * 16) == Written(1)
    assert catalogue.jobs.put("web", {}, request_id=b"\x00" * 16) == Written(2)
    with pytest.raises(CommandRejected, match="request id has 15 bytes, not 16"):
        catalogue.jobs.put("web", {}, request_id=bytes(15))


def test_request_id_encodes_its_creation_time() -> None:
    now_ms = 1_700_000_000_000
    request_id = new_request_id(now_ms, b"r" * 16)
    assert len(request_id) == 16
    assert request_stamp_ms(request_id, now_ms + 60_000) == now_ms
    assert request_stamp_ms(b"\xff" * 16, now_ms) == now_ms


def test_timeout_raises_outcome_unknown_with_the_request_id(
    replicator: InMemoryReplicator, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_core.services.writes._GRACE_S", 0.0)
    catalogue = Catalogue(replicator, lambda: None, deadline_s=0.01)  # type: ignore[arg-type,return-value]
    replicator.stall()
    request_id = catalogue.writer.new_request_id()
    with pytest.raises(OutcomeUnknown, match=request_id.hex()):
        catalogue.jobs.put("web", {}, request_id=request_id)


def test_local_clock_behind_the_state_does_not_expire_requests(
    catalogue: Catalogue, clock: ManualClock
) -> None:
    catalogue.jobs.put("web", {})
    clock.set_time_ms(clock.time_ms() - 3_600_000)
    assert catalogue.jobs.put("web", {}) == Written(2)


def test_submit_returns_outcomes_in_call_order(catalogue: Catalogue) -> None:
    commands: list[Command] = [
        catalogue.jobs.put_command("web", {"a": 1}, labels={"team": "shop"}, expect=0),
        PutJob("web", b"\x80", {}, 0),
        DeleteJob("web"),
    ]
    outcomes = [future.result() for future in [catalogue.submit(item) for item in commands]]
    assert outcomes[0] == Applied(1)
    assert isinstance(outcomes[1], Rejected)
    assert outcomes[2] == Applied(2)


def test_acl_revert_and_metric_commands_can_be_submitted(catalogue: Catalogue) -> None:
    rules = [Rule("job", "*", ("read",))]
    samples = [(catalogue.reader.clock_ms(), 1.0)]
    catalogue.jobs.put("web", {"a": 1})
    catalogue.jobs.put("web", {"a": 2})
    catalogue.metrics.append("cpu", samples, labels={"core": "0"})
    acl = catalogue.acl
    done = catalogue.submit(acl.policies.put_command("readers", rules, expect=0)).result()
    assert done == Applied(4)
    assert catalogue.submit(acl.roles.put_command("shop", ["readers"])).result() == Applied(5)
    command, text = acl.tokens.put_command("ci", roles=["shop"])
    assert text is not None
    with pytest.raises(CommandRejected, match="not valid"):
        acl.authenticate(text)
    assert catalogue.submit(command).result() == Applied(6)
    assert acl.authenticate(text).may("read", "job", "web")
    changed, none = acl.tokens.put_command("ci", ["readers"])
    assert (catalogue.submit(changed).result(), none) == (Applied(7), None)
    assert acl.authenticate(text).policies == (acl.get_policy("readers"),)

    back = catalogue.jobs.revert_command("web")
    assert catalogue.submit(back).result() == Applied(8)
    assert catalogue.jobs.get("web").spec == {"a": 1}
    again = catalogue.submit(back).result()
    assert isinstance(again, Rejected) and again.reason == "conflict"
    for labels in ({"core": "1"}, {"core": "0"}):
        gone = catalogue.submit(catalogue.metrics.delete_command("cpu", labels=labels)).result()
        assert isinstance(gone, Applied) == (labels["core"] == "0")
    assert catalogue.metrics.list() == []


def test_grants_are_not_authorized_against_stale_rows(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """An isolated node cannot know what a policy grants now. The operator skips that check."""
    catalogue.acl.put_policy("readers", [Rule("job", "*", ("read",))])
    command = catalogue.acl.roles.put_command("shop", ["readers"])
    everything = Policy("all", (Rule("*", "*", ("*",)),))
    replicator.go_read_only()
    with pytest.raises(ReadOnly, match="a linearizable read"):
        catalogue.submit(command, Actor("ci", (everything,)))
    assert "the cluster is read-only" in str(catalogue.submit(command).exception())


def test_unencodable_command_is_rejected(catalogue: Catalogue) -> None:
    labels: Any = {"a": object()}
    with pytest.raises(CommandRejected, match="cannot be encoded") as caught:
        catalogue.submit(PutJob("web", b"\x80", labels))
    assert caught.value.reason == "invalid"


@pytest.mark.parametrize(
    ("call", "names"),
    [
        (lambda c: c.jobs.list(None), "prefix is None"),
        (lambda c: c.jobs.put("web", {}, expect=1 << 63), "expect is 9223372036854775808"),
        (lambda c: c.acl.tokens.get(b"ci"), "token name \"b'ci'\" must be text, not bytes"),
        (lambda c: c.secrets.put("key", "\udc80"), "value of secret key is not UTF-8"),
        (lambda c: c.nodes.put("n1", address="a:1", resources=4), "of node n1 is a number"),
        (lambda c: c.metrics.append_all([("cpu", [(1, 1.0)])]), "batch must consist of (series"),
        (lambda c: c.metrics.get(b"cpu"), "series is b'cpu'"),
        (lambda c: c.metrics.get("cpu", start_ms=None), "start_ms is None"),
        (lambda c: c.metrics.get("cpu", aggregate=["max"]), "aggregate is ['max']"),
        (lambda c: c.extensions["flags"].get(b"dark"), "key is b'dark'"),
        (lambda c: c.jobs.put("web", {}, request_id=16), "request id is 16"),
        (lambda c: c.acl.tokens.list(after=5), "after is 5"),
        (lambda c: c.metrics.list(5), "prefix is 5"),
        (lambda c: c.metrics.get("cpu", labels=5), "labels is a number"),
        (lambda c: c.metrics.get("cpu", end_ms="now"), "end_ms is 'now'"),
        (lambda c: c.audit.list(after="5"), "after is '5'"),
        (lambda c: c.watches.open(5), "watch prefix is 5"),
        (lambda c: c.audit.list(limit=1 << 63), "limit is 9223372036854775808"),
        (lambda c: c.jobs.revert("web", to=1 << 64), "version cannot be encoded"),
        (lambda c: c.submit("web"), "str is not a command"),
        (lambda c: c.members.remove(5), "member is 5"),
        (lambda c: c.members.transfer_leader(5), "to is 5"),
        (lambda c: c.metrics._expire("now"), "before_ms must be milliseconds"),
        (lambda c: c.metrics.append(5, []), "samples.0.series must be text"),
        (lambda c: c.metrics.append("\udc80", []), "samples.0.series cannot be encoded"),
        (lambda c: c.acl.authenticate(None), "token is of type NoneType"),
        (lambda c: c.acl.can("ci", ["read"], "job", "web"), "action is ['read']"),
        (lambda c: c.acl.can("anonymous", "read", "job", None), "name is None"),
        (lambda c: c.acl.put_token("ci", expires_ms="now"), "expires_ms must be milliseconds"),
        (lambda c: c.acl.put_token("ci", ["\udc80"]), "policies of token ci: '\\udc80'"),
        (lambda c: c.ingress.put("i", host=5, job="web", port=80), "host must be text"),
        (
            lambda c: c.ingress.put("i", host="h", job="web", port=1 << 64),
            "spec.port cannot be encoded",
        ),
        (lambda c: c.nodes.put("n1", address=object()), "address cannot be encoded"),
    ],
)
def test_invalid_argument_error_names_the_argument(
    catalogue: Catalogue, call: Callable[[Any], object], names: str
) -> None:
    with pytest.raises((CommandRejected, UsageError), match=re.escape(names)):
        call(catalogue)


def test_every_call_rejects_an_actor_of_the_wrong_type(catalogue: Catalogue) -> None:
    c = catalogue
    values = {"batch": [], "samples": [], "parts": [], "payload": b"x"}
    values |= {"action": "read", "resource": "job"}
    values["command"] = c.jobs.put_command("web", {})
    parts = [c, c.jobs, c.secrets, c.ingress, c.nodes, c.metrics, c.members, c.audit, c.watches]
    called = 0
    for part in [*parts, c.acl, c.acl.roles, c.acl.policies, c.acl.tokens, c.extensions["flags"]]:
        for name in object.__dir__(part):  # This includes the hidden names.
            call = None if name.startswith("_") else getattr(part, name)
            parameters = signature(call).parameters if callable(call) else {}
            if "actor" in parameters and parameters["actor"].default is OPERATOR:
                needed = [p.name for p in parameters.values() if p.default is p.empty]
                with pytest.raises(UsageError, match="actor is 'ci', not of type Actor"):
                    call(**{item: values.get(item, "x") for item in needed}, actor="ci")
                called += 1
    assert called > 50


def test_rejection_survives_pickling(catalogue: Catalogue) -> None:
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.get("web")
    error = pickle.loads(pickle.dumps(caught.value))
    assert (str(error), error.__dict__) == (str(caught.value), caught.value.__dict__)


def test_envelope_records_the_actor_and_source(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[bytes] = []
    write = replicator.write

    def spy(command: bytes, request_id: bytes, timeout_s: float) -> Any:
        seen.append(command)
        return write(command, request_id, timeout_s)

    monkeypatch.setattr(replicator, "write", spy)
    catalogue.jobs.put("web", {})
    envelope = decode(seen[0])
    assert (envelope.actor, envelope.source) == ("operator", "local")
    assert isinstance(envelope.command, PutJob)


def test_unknown_consistency_is_rejected(catalogue: Catalogue) -> None:
    """A typo must not silently select a stale read."""
    consistency: Any = "Linearizable"
    with pytest.raises(UsageError, match='allowed: "linearizable", "stale"'):
        catalogue.jobs.list(consistency=consistency)


def test_write_after_close_raises_node_fault(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    replicator.close()
    with pytest.raises(NodeFault):
        catalogue.jobs.put("web", {})


def test_backup_records_exceed_the_row_limit(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    catalogue.jobs.put("web", {})
    monkeypatch.setattr(limits, "ROWS", 1)
    catalogue.backups._change("first", lambda _: {})
    with pytest.raises(CommandRejected, match="rows, the limit is 1"):
        catalogue.jobs.put("api", {})
