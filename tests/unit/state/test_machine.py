"""Rules for all commands: conditions, revisions, request ids, time, limits and loading."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack, unpack
from heroctl_core.errors import StateDefect
from heroctl_core.state.command_kinds import KINDS, Command
from heroctl_core.state.commands import DeleteJob, PutIngress, PutJob
from heroctl_core.state.envelope import VERSION, Envelope, UnknownKind, decode, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.requests import _DUMP_BYTES_MAX, RequestTable
from heroctl_core.state.rules import RULES

NOW_MS = 1_700_000_000_000


class Driver:
    """A state machine that applies commands with new request ids at a time set by the test."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.now_ms = NOW_MS
        self.sent = 0

    def send(self, command: Command, *, request_id: int | None = None, ago_ms: int = 0) -> Outcome:
        self.sent += 1
        number = self.sent if request_id is None else request_id
        envelope = Envelope(number.to_bytes(16), self.now_ms - ago_ms, "operator", "test", command)
        return self.machine.apply(encode(envelope), Stamp(self.sent, self.now_ms))


def put(name: str = "web", expect: int | None = None, spec: bytes = b"\x80") -> PutJob:
    return PutJob(name, spec, {}, expect)


def test_each_applied_command_increments_the_revision() -> None:
    driver = Driver()
    assert driver.send(put()) == Applied(1)
    assert driver.send(DeleteJob("ghost")) == Rejected("not_found", "job ghost does not exist", 1)
    assert driver.send(put()) == Applied(2)
    assert driver.machine.revision == 2


def test_row_records_its_creation_and_last_change() -> None:
    driver = Driver()
    driver.send(put("other"))
    driver.send(put())
    driver.now_ms += 5
    driver.send(put(spec=b"\x81\xa1a\x01"))
    row = driver.machine.get("jobs", "web")
    assert row is not None
    before = {"labels": {}, "modified_ms": NOW_MS, "revision": 2, "spec": b"\x80", "version": 1}
    assert unpack(row) == {
        "created_ms": NOW_MS,
        "created_revision": 2,
        "history": [pack(before)],
        "labels": {},
        "modified_ms": NOW_MS + 5,
        "revision": 3,
        "spec": b"\x81\xa1a\x01",
        "version": 2,
    }


@pytest.mark.parametrize(
    ("expect", "message"),
    [
        (0, "job web already exists at revision 1"),
        (2, "job web is at revision 1, not at 2"),
    ],
)
def test_wrong_expected_revision_is_a_conflict(expect: int, message: str) -> None:
    driver = Driver()
    driver.send(put(expect=0))
    before = driver.machine.get("jobs", "web")
    assert driver.send(put(expect=expect)) == Rejected("conflict", message, 1)
    assert driver.send(DeleteJob("web", expect)) == Rejected("conflict", message, 1)
    assert driver.machine.get("jobs", "web") == before


def test_expecting_a_missing_row_fails_put_and_delete() -> None:
    driver = Driver()
    message = "job web does not exist, revision 7 was expected"
    assert driver.send(put(expect=7)) == Rejected("conflict", message, 0)
    gone = driver.send(DeleteJob("web", 7))
    assert gone == Rejected("not_found", "job web does not exist", 0)


def test_matching_expected_revision_is_applied() -> None:
    driver = Driver()
    driver.send(put(expect=0))
    assert driver.send(put(expect=1)) == Applied(2)
    assert driver.send(DeleteJob("web", 2)) == Applied(3)
    assert driver.machine.get("jobs", "web") is None


def test_repeated_request_id_returns_the_first_outcome() -> None:
    driver = Driver()
    first = driver.send(put(expect=0), request_id=1)
    refused = driver.send(put(expect=0), request_id=2)
    driver.send(put("other"))
    assert driver.send(put(expect=0), request_id=1) == first == Applied(1)
    assert driver.send(put(expect=0), request_id=2) == refused
    assert driver.machine.revision == 2


@pytest.mark.parametrize(("ago_ms", "expired"), [(-1, False), (0, False), (1, True)])
def test_request_expires_after_exactly_the_age_limit(ago_ms: int, expired: bool) -> None:
    outcome = Driver().send(put(), ago_ms=limits.REQUEST_AGE_MS + ago_ms)
    assert isinstance(outcome, Rejected) == expired
    if expired:
        assert outcome == Rejected(
            "request_expired",
            "the request was made 600 s ago, so its outcome is no longer known",
            0,
        )


def test_request_dropped_by_age_is_not_applied_twice() -> None:
    driver = Driver()
    driver.send(put(), request_id=1)
    driver.now_ms += limits.REQUEST_AGE_MS + 1
    driver.send(put("other"))
    retry = driver.send(put(), request_id=1, ago_ms=limits.REQUEST_AGE_MS + 1)
    assert isinstance(retry, Rejected)
    assert retry.reason == "request_expired"
    assert driver.machine.revision == 2


def test_request_evicted_by_newer_ones_is_expired() -> None:
    table = RequestTable()
    for i in range(limits.REQUEST_IDS):
        table.record(i.to_bytes(16), NOW_MS + i, NOW_MS + i, Applied(i))
    assert not table.is_expired(NOW_MS, NOW_MS + limits.REQUEST_IDS)
    assert table.get_outcome((0).to_bytes(16)) == Applied(0)
    table.record(b"n" * 16, NOW_MS + limits.REQUEST_IDS, NOW_MS + limits.REQUEST_IDS, Applied(9))
    assert len(table) == limits.REQUEST_IDS
    assert table.get_outcome((0).to_bytes(16)) is None
    assert table.is_expired(NOW_MS, NOW_MS + limits.REQUEST_IDS)
    assert not table.is_expired(NOW_MS + 1, NOW_MS + limits.REQUEST_IDS)


def test_expired_requests_are_dropped_incrementally() -> None:
    """Dropping all of them at once would block the engine for 50 ms."""
    table = RequestTable()
    later_ms = NOW_MS + limits.REQUEST_AGE_MS + 1
    for i in range(1000):
        table.record(i.to_bytes(16), NOW_MS, NOW_MS, Applied(i))
    table.record(b"n" * 16, later_ms, later_ms, Applied(1000))
    assert 900 < len(table) < 1000
    assert table.is_expired(NOW_MS, later_ms)
    for i in range(20):
        table.record(b"m" * 15 + bytes([i]), later_ms, later_ms, Applied(1001 + i))
    assert len(table) == 21


def test_request_stamped_in_the_future_is_applied_once() -> None:
    driver = Driver()
    hour_ms = 3_600_000
    assert driver.send(put(), request_id=1, ago_ms=-hour_ms) == Applied(1)
    for later_ms in (limits.REQUEST_AGE_MS + 1, hour_ms):
        driver.now_ms = NOW_MS + later_ms
        driver.send(put("other"))
        assert driver.send(put(), request_id=1, ago_ms=later_ms - hour_ms) == Applied(1)
    driver.now_ms = NOW_MS + hour_ms + limits.REQUEST_AGE_MS + 1
    driver.send(put("other"))
    late = driver.send(put(), request_id=1, ago_ms=limits.REQUEST_AGE_MS + 1)
    assert isinstance(late, Rejected) and late.reason == "request_expired"


def test_future_stamp_does_not_expire_other_requests() -> None:
    """Evicting it moves the expiry horizon only to the present."""
    table = RequestTable()
    table.record(b"a" * 16, NOW_MS + 3_600_000, NOW_MS, Applied(1))
    for i in range(limits.REQUEST_IDS):
        table.record(i.to_bytes(16), NOW_MS + 1, NOW_MS + 1, Applied(2 + i))
    assert len(table) == limits.REQUEST_IDS
    assert table.horizon_ms == NOW_MS + 1
    assert not table.is_expired(NOW_MS + 2, NOW_MS + 2)


def test_expired_request_is_not_recorded() -> None:
    """Otherwise old requests could evict the outcomes of new ones."""
    driver = Driver()
    driver.send(put(), ago_ms=limits.REQUEST_AGE_MS + 1)
    assert len(RequestTable.from_bytes(driver.machine.dump().requests.to_bytes())) == 0


def test_state_time_never_decreases() -> None:
    driver = Driver()
    driver.send(put())
    driver.now_ms -= 60_000
    driver.send(put("late"))
    row = driver.machine.get("jobs", "late")
    assert row is not None
    assert unpack(row)["created_ms"] == NOW_MS == driver.machine.time_ms


@pytest.mark.parametrize(("kind", "version"), [(-1, 1), (99, 1), (1, 0), (1, VERSION + 1)])
def test_unknown_command_kind_or_version_stops_the_node(kind: int, version: int) -> None:
    data = pack([kind, version, bytes(16), NOW_MS, "operator", "test", ["web", None]])
    with pytest.raises(StateDefect, match="log index 7: command kind"):
        StateMachine().apply(data, Stamp(7, NOW_MS))
    with pytest.raises(UnknownKind):
        decode(data)


@pytest.mark.parametrize(
    "parts",
    [
        [],
        {"kind": 1},
        [1, 1, b"short", NOW_MS, "operator", "test", ["web", b"\x80", {}, None]],
        [True, 1, bytes(16), NOW_MS, "operator", "test", ["web", b"\x80", {}, None]],
        [1, 1, bytes(16), "now", "operator", "test", ["web", b"\x80", {}, None]],
        [1, 1, bytes(16), NOW_MS, None, "test", ["web", b"\x80", {}, None]],
        [1, 1, bytes(16), NOW_MS, "operator", 3, ["web", b"\x80", {}, None]],
        [1, 1, bytes(16), NOW_MS, "operator", "test", ["web", b"\x80", {}]],
        [1, 1, bytes(16), NOW_MS, "operator", "test", "body"],
    ],
)
def test_malformed_envelope_is_rejected(parts: object) -> None:
    machine = StateMachine()
    outcome = machine.apply(pack(parts), Stamp(1, NOW_MS))
    assert isinstance(outcome, Rejected)
    assert outcome.reason == "invalid"
    assert machine.revision == 0
    with pytest.raises(ValueError, match=r"envelope|fields"):
        decode(pack(parts))


def test_envelope_round_trips() -> None:
    envelope = Envelope(b"r" * 16, NOW_MS, "ci", "10.0.0.1", put(expect=3))
    assert decode(encode(envelope)) == envelope


@pytest.mark.parametrize("value", ["\x01" * 170_000, "\U0001f600" * 40_000, "x" * 1000])
def test_rejection_message_is_truncated(value: str) -> None:
    """Outcomes are kept for ten minutes, and 65,536 of them must fit in a Raft snapshot."""
    machine = StateMachine()
    spec = {"host": "h", "path": "/", "job": "j", "port": value, "tls": True}
    envelope = Envelope(b"r" * 16, NOW_MS, "ci", "test", PutIngress("x", spec))
    outcome = machine.apply(encode(envelope), Stamp(1, NOW_MS))
    assert isinstance(outcome, Rejected)
    assert outcome.message.startswith("ingress x: port is ")
    assert len(outcome.message.encode()) <= limits.MESSAGE_BYTES
    assert outcome.message.endswith("...")
    assert len(machine.dump().requests.to_bytes()) * limits.REQUEST_IDS < _DUMP_BYTES_MAX


def test_command_kind_numbers_are_stable() -> None:
    """Changing them would make existing logs unreadable."""
    assert [KINDS[number].__name__ for number in range(1, 46)] == [
        "PutJob",
        "DeleteJob",
        "PutSecret",
        "DeleteSecret",
        "PutPolicy",
        "DeletePolicy",
        "PutToken",
        "DeleteToken",
        "PutIngress",
        "DeleteIngress",
        "PutNode",
        "DeleteNode",
        "AppendMetrics",
        "ExpireMetrics",
        "PutKeyring",
        "DeleteMetrics",
        "Transaction",
        "PutJobStatus",
        "CloseKeyring",
        "ResealSecret",
        "RevertJob",
        "RevertSecret",
        "PutRole",
        "DeleteRole",
        "Bootstrap",
        "PutBackupRecord",
        "SaveSnapshot",
        "RemoveMember",
        "TransferLeader",
        "PutNodeState",
        "ExpireNode",
        "DeleteBackupRecord",
        "StageRows",
        "CommitRestore",
        "CallExtension",
        "AbortRestore",
        "TakeLock",
        "DropLocks",
        "BreakLock",
        "PutSetting",
        "DeleteSetting",
        "RevertSetting",
        "PutTask",
        "NoteTask",
        "DeleteTask",
    ]
    assert set(RULES) == set(KINDS)


@pytest.mark.parametrize(("surplus", "refused"), [(-1, False), (0, False), (1, True)])
def test_row_size_limit_is_exact_and_reported(surplus: int, refused: bool) -> None:
    driver = Driver()
    driver.send(put("one", spec=b"x" * 1000))
    small = driver.machine.get("jobs", "one")
    assert small is not None
    frame = len(small) - 1000 + 2  # A spec over 64 KiB needs two more length bytes.
    spec = b"x" * (limits.ROW_BYTES - frame + surplus)
    outcome = driver.send(put("big", spec=spec))
    if not refused:
        assert outcome == Applied(2)
        return
    size = limits.ROW_BYTES + 1
    message = f"job big has {size} bytes, the limit is {limits.ROW_BYTES}"
    assert outcome == Rejected("too_large", message, 1)
    assert driver.machine.get("jobs", "big") is None


def test_row_count_limit_rejects_only_new_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ROWS", 2)
    driver = Driver()
    driver.send(put("a"))
    driver.send(put("b"))
    message = "the state has 2 rows, the limit is 2"
    assert driver.send(put("c")) == Rejected("too_large", message, 2)
    assert driver.send(put("b")) == Applied(3)
    driver.send(DeleteJob("a"))
    assert driver.send(put("c")) == Applied(5)


def test_row_count_limit_includes_loaded_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ROWS", 2)
    driver = Driver()
    driver.send(put("a"))
    driver.send(put("b"))
    rows = list(driver.machine.view().rows())
    driver.machine.load(rows, revision=2, epoch=1, time_ms=NOW_MS)
    assert isinstance(driver.send(put("c")), Rejected)
    driver.send(DeleteJob("a"))
    assert isinstance(driver.send(put("c")), Applied)


def test_load_keeps_extension_sections_and_rejects_unknown_ones() -> None:
    driver = Driver()
    driver.send(put())
    machine = driver.machine
    rows = [*machine.view().rows(), ("ext-billing", "invoice/1", b"\x00opaque")]
    machine.load(rows, revision=9, epoch=2, time_ms=5)
    assert (machine.revision, machine.epoch, machine.time_ms) == (9, 2, 5)
    assert machine.view().kinds[-1] == "ext-billing"
    assert machine.get("ext-billing", "invoice/1") == b"\x00opaque"
    with pytest.raises(ValueError, match="section volumes is not known"):
        machine.load([("volumes", "a", b"")], revision=1, epoch=1, time_ms=1)
    assert machine.revision == 9
    assert machine.count("jobs") == 1


def test_load_rejects_malformed_rows_without_partial_effect() -> None:
    machine = StateMachine()
    for row in (pack({"host": "x"}), pack([1]), b"\xc1"):
        with pytest.raises(StateDefect):
            machine.load([("ingress", "shop", row)], revision=1, epoch=1, time_ms=1)
    assert machine.count("ingress") == 0


def test_damaged_request_table_is_rejected() -> None:
    driver = Driver()
    driver.send(put())
    for data in (b"", pack(3), pack([1, [3]]), pack([1, [[b"i", 1]]])):
        with pytest.raises(ValueError):
            driver.machine.load_dump([], data, b"", revision=1, epoch=1, time_ms=1)
    assert driver.machine.count("jobs") == 1
