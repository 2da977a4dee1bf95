"""The audit log: its records, its size limits and its tamper evidence."""

from __future__ import annotations

from dataclasses import fields

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack, unpack
from heroctl_core.state.acl_commands import (
    Bootstrap,
    DeletePolicy,
    DeleteToken,
    PutPolicy,
    PutToken,
)
from heroctl_core.state.audit import RECORDS_PER_BLOCK, UNAUDITED_KINDS, Audit, describe_action
from heroctl_core.state.command_kinds import KINDS, Command, to_operation
from heroctl_core.state.commands import (
    AppendMetrics,
    DeleteJob,
    Expectation,
    PutJob,
    PutJobStatus,
    PutKeyring,
    PutSecret,
    Transaction,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Rejected, Stamp

NOW_MS = 1_700_000_000_000
SPEC = b"\x81\xa5image\xa5value"


class Driver:
    """A state machine that applies commands as the token `ci` from 10.0.0.9."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.sent = 0

    def send(self, command: Command, *, version: int = 2, request_id: int | None = None) -> None:
        self.sent += 1
        number = (request_id or self.sent).to_bytes(16)
        data = encode(Envelope(number, NOW_MS, "ci", "10.0.0.9", command))
        parts = [*unpack(data)[:1], version, *unpack(data)[2:]]
        self.machine.apply(pack(parts), Stamp(self.sent, NOW_MS + self.sent))

    @property
    def audit(self) -> Audit:
        return self.machine.audit

    def list_actions(self) -> list[tuple[list[str], str | None]]:
        """Return the actions and the rejection reason of each record, oldest first."""
        return [(describe_action(r[5], r[6]), r[7]) for r in self.audit.iter_newest_first()][::-1]


def make_driver(writes: int, rights: int = 0) -> Driver:
    driver = Driver()
    for n in range(rights):
        driver.send(PutPolicy(f"policy-{n}", []))
    for n in range(writes):
        driver.send(PutJob(f"job-{n}", SPEC, {}))
    return driver


def test_record_has_actor_source_time_and_result() -> None:
    driver = Driver()
    driver.send(PutJob("web", SPEC, {}))
    driver.send(PutJob("web", SPEC, {}, expect=7))
    refused, applied = driver.audit.iter_newest_first()
    assert applied == (1, NOW_MS + 1, 1, "ci", "10.0.0.9", 1, "web", None)
    assert refused == (2, NOW_MS + 2, 1, "ci", "10.0.0.9", 1, "web", "conflict")


def test_actions_are_described_by_command_and_name() -> None:
    """A transaction lists its parts, without expectations."""
    driver = Driver()
    driver.send(PutPolicy("all", []))
    driver.send(PutToken("c0ffee", "ci", b"h" * 32, ["all"]))
    driver.send(DeleteToken("c0ffee"))
    driver.send(Bootstrap("beef", b"h" * 32))
    driver.send(Bootstrap("beef", b"h" * 32, revoke=True))
    driver.send(PutKeyring(b"wrapped"))
    parts = [PutJob("web", SPEC, {}), PutSecret("key", b"sealed", {}), Expectation("jobs", "db", 0)]
    driver.send(Transaction([to_operation(part) for part in parts]))
    driver.send(Transaction([to_operation(DeleteJob("ghost"))]))
    assert driver.list_actions() == [
        (["put policy all"], None),
        (["put token ci (c0ffee)"], None),
        (["delete token c0ffee"], None),
        (["bootstrap beef"], None),
        (["bootstrap beef in place of all tokens"], None),
        (["put keyring"], None),
        (["put job web", "put secret key"], None),
        (["transaction"], "not_found"),
    ]


def test_unknown_command_kind_gets_a_generic_description() -> None:
    """A downgraded node must still be able to show its log."""
    assert describe_action(9999, "web") == ["command web"]


def test_audit_log_contains_no_values() -> None:
    driver = Driver()
    driver.send(PutPolicy("all", []))
    driver.send(PutJob("web", SPEC, {"value": "value"}))
    driver.send(PutSecret("key", b"value", {"value": "value"}))
    driver.send(PutToken("c0ffee", "ci", b"value" * 6 + b"xy", ["all"]))
    driver.send(PutKeyring(b"value"))
    driver.send(Transaction([to_operation(PutJob("db", SPEC, {"value": "value"}))]))
    driver.send(PutKeyring(b"value", expect=99))
    assert driver.audit.number == 7
    assert b"value" not in driver.audit.to_bytes()


@pytest.mark.parametrize("kind", sorted(set(KINDS) - UNAUDITED_KINDS))
def test_first_field_of_each_audited_command_is_a_name(kind: int) -> None:
    """The log stores this field unless the command has special handling."""
    first = fields(KINDS[kind])[0].name
    assert first in ("accessor", "name", "node", "series", "wrapped", "operations")


def test_metrics_status_and_repeated_requests_are_not_audited() -> None:
    driver = Driver()
    driver.send(PutJob("web", SPEC, {}), request_id=9)
    driver.send(PutJob("web", SPEC, {}), request_id=9)
    driver.send(PutJobStatus("web", SPEC))
    driver.send(AppendMetrics([["cpu", {}, [[NOW_MS, 1]]]]))
    assert driver.machine.revision == 3
    assert driver.list_actions() == [(["put job web"], None)]


def test_version_1_commands_are_not_audited() -> None:
    """That release had no audit log, so replaying its entries must match loading its snapshot."""
    driver = Driver()
    driver.send(PutJob("web", SPEC, {}), version=1)
    assert driver.machine.revision == 1
    assert driver.audit.number == 0


@pytest.mark.slow
def test_acl_changes_are_not_evicted_by_other_records() -> None:
    driver = make_driver(limits.AUDIT_ROWS + 3 * RECORDS_PER_BLOCK, rights=3)
    for _ in range(RECORDS_PER_BLOCK):
        driver.send(DeletePolicy("ghost"))
    records = list(driver.audit.iter_newest_first())
    assert (
        limits.AUDIT_ROWS - RECORDS_PER_BLOCK
        < len(records) - 3
        <= limits.AUDIT_ROWS + RECORDS_PER_BLOCK
    )
    assert [record[6] for record in records[-3:]] == ["policy-2", "policy-1", "policy-0"]
    assert driver.audit.find_chain_error() is None


def test_audit_log_is_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "AUDIT_BYTES", 100_000)
    driver = Driver()
    for n in range(4 * RECORDS_PER_BLOCK):
        names = [f"{'x' * 200}-{n}-{part}" for part in range(10)]
        driver.send(Transaction([to_operation(PutJob(name, SPEC, {})) for name in names]))
    assert len(driver.audit.to_bytes()) < 100_000
    assert driver.audit.find_chain_error() is None


def test_rejected_name_of_any_type_or_length_is_truncated() -> None:
    audit = Audit()
    for name in ("x" * 200_000, 7, [["y" * 200_000]], None, b"\xff"):
        audit.add(NOW_MS, "ci", "", 17, [name], Rejected("invalid", "", 0))
    assert len(audit.to_bytes()) < 1000


def test_audit_log_round_trips_and_continues_the_same_chain() -> None:
    one = make_driver(3 * RECORDS_PER_BLOCK + 7, rights=RECORDS_PER_BLOCK + 1)
    two = Audit
    loaded = two.from_bytes(one.audit.to_bytes())
    assert loaded.to_bytes() == one.audit.to_bytes()
    for audit in (one.audit, loaded):
        for n in range(2 * RECORDS_PER_BLOCK):
            audit.add(NOW_MS, "ci", "", 1, [f"more-{n}"], Applied(n))
    assert loaded.head() == one.audit.head()
    for data in (b"", pack(3), pack([1, 2]), pack([1, [], []]), pack([1, [0, b"", 3, 4], 5])):
        with pytest.raises(ValueError):
            Audit.from_bytes(data)


def test_copy_is_unaffected_by_later_commands() -> None:
    """Other threads read, serialize and hash the copy while commands are applied."""
    driver = make_driver(RECORDS_PER_BLOCK - 1)
    copy = driver.audit.copy()
    head = driver.audit.head()
    for n in range(RECORDS_PER_BLOCK):
        driver.send(PutJob(f"more-{n}", SPEC, {}))
    assert copy.head() == head != driver.audit.head()


def test_every_earlier_head_verifies_against_the_log() -> None:
    """An archive stores the head of the chain at the time when it was made."""
    driver = Driver()
    heads = []
    for n in range(4 * RECORDS_PER_BLOCK):
        heads.append(driver.audit.head())
        driver.send(PutPolicy(f"p{n}", []) if n % 3 == 0 else PutJob(f"job-{n}", SPEC, {}))
    assert [driver.audit.find_chain_error(head) for head in heads] == [None] * len(heads)
    other = heads[70][:39] + bytes([heads[70][39] ^ 1]) + heads[70][40:]
    assert (
        driver.audit.find_chain_error(other)
        == "the records up to 70 have changed since the archive was made"
    )
    ahead = Audit(driver.audit.head())
    ahead.add(NOW_MS, "ci", "", 1, ["more"], Applied(1))
    assert driver.audit.find_chain_error(ahead.head()) == (
        "the log ends at record 200, but the archive has record 201"
    )


def test_head_older_than_all_records_is_unverifiable_but_no_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "AUDIT_ROWS", RECORDS_PER_BLOCK)
    driver = make_driver(1, rights=1)
    head = driver.audit.head()
    assert driver.audit.can_verify_head(head)
    for n in range(3 * RECORDS_PER_BLOCK):
        driver.send(PutPolicy(f"p{n}", []))
        driver.send(PutJob(f"job-{n}", SPEC, {}))
    assert driver.audit.find_chain_error(head) is None
    assert not driver.audit.can_verify_head(head)


def test_modified_record_is_detected() -> None:
    audit = make_driver(4 * RECORDS_PER_BLOCK).audit
    changed = audit.writes.blocks[2]
    audit.writes.blocks[2] = changed.replace(b"job-120", b"job-999")
    assert audit.find_chain_error() == "changed between record 100 and record 150"


def test_removed_record_or_block_is_detected() -> None:
    """The newest records have no digest yet."""
    audit = make_driver(2 * RECORDS_PER_BLOCK + 5).audit
    del audit.writes.pending[3]
    assert audit.find_chain_error() == "record 104 is missing"
    audit = make_driver(4 * RECORDS_PER_BLOCK).audit
    del audit.writes.blocks[1]
    assert audit.find_chain_error() == "changed between record 50 and record 150"
