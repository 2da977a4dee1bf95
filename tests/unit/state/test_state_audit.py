"""The audit log: what it says, how much it keeps, and that nobody changes it unseen."""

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
    """Applies commands of `ci`, who calls from 10.0.0.9."""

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

    def said(self) -> list[tuple[list[str], str | None]]:
        """What was done, and why not, oldest first."""
        return [(describe_action(r[5], r[6]), r[7]) for r in self.audit.iter_newest_first()][::-1]


def filled(writes: int, rights: int = 0) -> Driver:
    driver = Driver()
    for n in range(rights):
        driver.send(PutPolicy(f"policy-{n}", []))
    for n in range(writes):
        driver.send(PutJob(f"job-{n}", SPEC, {}))
    return driver


def test_a_record_says_who_from_where_when_and_with_what_result() -> None:
    """Applied or the reason of the refusal, with the revision that decided."""
    driver = Driver()
    driver.send(PutJob("web", SPEC, {}))
    driver.send(PutJob("web", SPEC, {}, expect=7))
    refused, applied = driver.audit.iter_newest_first()
    assert applied == (1, NOW_MS + 1, 1, "ci", "10.0.0.9", 1, "web", None)
    assert refused == (2, NOW_MS + 2, 1, "ci", "10.0.0.9", 1, "web", "conflict")


def test_what_was_done_is_told_in_words() -> None:
    """A command and the names in it; a transaction is told in its parts, without expectations."""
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
    assert driver.said() == [
        (["put policy all"], None),
        (["put token ci (c0ffee)"], None),
        (["delete token c0ffee"], None),
        (["bootstrap beef"], None),
        (["bootstrap beef in place of all tokens"], None),
        (["put keyring"], None),
        (["put job web", "put secret key"], None),
        (["transaction"], "not_found"),
    ]


def test_a_command_of_a_newer_release_is_told_without_its_name() -> None:
    """A node that was set back still shows its log."""
    assert describe_action(9999, "web") == ["command web"]


def test_no_value_is_kept() -> None:
    """Names only: neither specs nor labels, metadata, hashes of tokens or sealed secrets."""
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
def test_the_first_field_of_a_command_is_a_name(kind: int) -> None:
    """It is what the log keeps of a command that it does not know better."""
    first = fields(KINDS[kind])[0].name
    assert first in ("accessor", "name", "node", "series", "wrapped", "operations")


def test_what_programs_write_all_the_time_is_left_out() -> None:
    """Samples and what was observed of jobs; and a repeated request is no second deed."""
    driver = Driver()
    driver.send(PutJob("web", SPEC, {}), request_id=9)
    driver.send(PutJob("web", SPEC, {}), request_id=9)
    driver.send(PutJobStatus("web", SPEC))
    driver.send(AppendMetrics([["cpu", {}, [[NOW_MS, 1]]]]))
    assert driver.machine.revision == 3
    assert driver.said() == [(["put job web"], None)]


def test_commands_of_the_former_release_leave_no_record() -> None:
    """Its nodes kept no log: a node that replays them must have what one with their dump has."""
    driver = Driver()
    driver.send(PutJob("web", SPEC, {}), version=1)
    assert driver.machine.revision == 1
    assert driver.audit.number == 0


def test_changes_of_rights_outlive_everything_else() -> None:
    """Jobs, and refusals that anybody may cause, push out each other only."""
    driver = filled(limits.AUDIT_ROWS + 3 * RECORDS_PER_BLOCK, rights=3)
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


def test_long_names_are_bounded_by_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A trail has at most limits.AUDIT_BYTES, however much one transaction names."""
    monkeypatch.setattr(limits, "AUDIT_BYTES", 100_000)
    driver = Driver()
    for n in range(4 * RECORDS_PER_BLOCK):
        names = [f"{'x' * 200}-{n}-{part}" for part in range(10)]
        driver.send(Transaction([to_operation(PutJob(name, SPEC, {})) for name in names]))
    assert len(driver.audit.to_bytes()) < 100_000
    assert driver.audit.find_chain_error() is None


def test_a_refused_name_of_any_kind_and_length_is_kept_short() -> None:
    """What is refused may have anything where a name belongs."""
    audit = Audit()
    for name in ("x" * 200_000, 7, [["y" * 200_000]], None, b"\xff"):
        audit.add(NOW_MS, "ci", "", 17, [name], Rejected("invalid", "", 0))
    assert len(audit.to_bytes()) < 1000


def test_it_comes_back_from_its_bytes() -> None:
    """Also with full chapters, and goes on to the same chain."""
    one, two = filled(3 * RECORDS_PER_BLOCK + 7, rights=RECORDS_PER_BLOCK + 1), Audit
    loaded = two.from_bytes(one.audit.to_bytes())
    assert loaded.to_bytes() == one.audit.to_bytes()
    for audit in (one.audit, loaded):
        for n in range(2 * RECORDS_PER_BLOCK):
            audit.add(NOW_MS, "ci", "", 1, [f"more-{n}"], Applied(n))
    assert loaded.head() == one.audit.head()
    for data in (b"", pack(3), pack([1, 2]), pack([1, [], []]), pack([1, [0, b"", 3, 4], 5])):
        with pytest.raises(ValueError):
            Audit.from_bytes(data)


def test_a_copy_stays_as_it_is() -> None:
    """It is read, dumped and hashed by other threads while commands are applied."""
    driver = filled(RECORDS_PER_BLOCK - 1)
    copy, head = driver.audit.copy(), driver.audit.head()
    for n in range(RECORDS_PER_BLOCK):
        driver.send(PutJob(f"more-{n}", SPEC, {}))
    assert copy.head() == head != driver.audit.head()


def test_every_head_that_there_was_fits_the_log_later() -> None:
    """An archive has the head of its moment; the log has gone on since then."""
    driver, heads = Driver(), []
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


def test_a_head_from_before_all_records_cannot_be_compared(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That is no fault: nothing of it is known any more."""
    monkeypatch.setattr(limits, "AUDIT_ROWS", RECORDS_PER_BLOCK)
    driver = filled(1, rights=1)
    head = driver.audit.head()
    assert driver.audit.can_verify_head(head)
    for n in range(3 * RECORDS_PER_BLOCK):
        driver.send(PutPolicy(f"p{n}", []))
        driver.send(PutJob(f"job-{n}", SPEC, {}))
    assert driver.audit.find_chain_error(head) is None
    assert not driver.audit.can_verify_head(head)


def test_a_changed_record_is_found() -> None:
    """The message names the records between which it is."""
    audit = filled(4 * RECORDS_PER_BLOCK).audit
    changed = audit.writes.blocks[2]
    audit.writes.blocks[2] = changed.replace(b"job-120", b"job-999")
    assert audit.find_chain_error() == "changed between record 100 and record 150"


def test_a_record_that_was_taken_out_is_found() -> None:
    """Also one of the newest, which have no digest yet, and a whole chapter."""
    audit = filled(2 * RECORDS_PER_BLOCK + 5).audit
    del audit.writes.pending[3]
    assert audit.find_chain_error() == "record 104 is missing"
    audit = filled(4 * RECORDS_PER_BLOCK).audit
    del audit.writes.blocks[1]
    assert audit.find_chain_error() == "changed between record 50 and record 150"
