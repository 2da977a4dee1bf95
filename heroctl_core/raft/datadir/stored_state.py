"""Rebuild a stopped node's state from its latest Raft snapshot and the log after it.

This module only reads, because the directory may be needed to investigate a failure.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ...base.deferred import dataclass
from ...base.formatting import format_count
from ...errors import LogFault, StateDefect
from ...state.machine import StateMachine
from ...state.outcome import Stamp
from ..consensus.apply_failure import explain_apply_failure
from ..log.entries import (
    INDEX,
    MEMBERSHIP,
    REGULAR,
    TERM,
    Entry,
    decode_commands,
    get_kind,
    get_payload,
)
from ..log.records import DumpRef
from ..log.scan import scan_log
from ..log.unloading import ReadPostponed, iter_loaded_entries, load_entries
from ..members import membership
from ..members.membership import Configuration
from ..snapshots.writer import load_dump
from .header import Header


class UnappliedEntries(NamedTuple):
    """The tail of a log, starting at the first entry that cannot be applied."""

    first_index: int
    last_index: int
    error: StateDefect

    def describe(self) -> str:
        """Describe which entries are left out, and why."""
        later = self.last_index - self.first_index
        rest = f" and {format_count(later, 'later entry', 'later entries')}" if later else ""
        return f"log entry {self.first_index}{rest} ({self.error})"


@dataclass(frozen=True, slots=True)
class StoredState:
    """The state that was read from a stopped node's data directory.

    Attributes:
        machine: The state machine with all entries up to `index` applied.
        last_index: The last index in the log.
        last_term: The term of the last entry in the log.
        doubtful: The number of uncommitted writes that were applied.
        committed_revision: The revision after the last committed entry.
        unapplied: Set if the state ends early because an entry failed.
    """

    machine: StateMachine
    configuration: Configuration
    index: int
    term: int
    last_index: int
    last_term: int
    doubtful: int
    committed_revision: int
    unapplied: UnappliedEntries | None = None


def read_stored_state(directory: Path, header: Header, *, include_uncommitted: bool) -> StoredState:
    """Read the complete state of the generation in `directory`.

    Raises:
        StateDefect: A log entry cannot be applied.
        LogFault, Damaged: The log or the Raft snapshot cannot be read.
    """
    state = read_state_until_failure(directory, header, include_uncommitted=include_uncommitted)
    if state.unapplied is not None:
        raise state.unapplied.error
    return state


def read_state_until_failure(
    directory: Path, header: Header, *, include_uncommitted: bool
) -> StoredState:
    """Rebuild the state stored in `directory`, up to the last log entry that can be applied.

    The result's `unapplied` field describes the entries that were left out, and the caller must
    report it. The commit index on disk may be outdated, except after a clean stop. If this node was
    the only voter, every entry on its disk counts as committed.

    Raises:
        LogFault, Damaged: The log or the Raft snapshot cannot be read.
    """
    replay = scan_log(directory / "log").replay
    entries = replay.list_entries()
    first_index = entries[0][INDEX]
    _, last_index, last_term = entries[-1]
    applied = first_index if replay.dump is None else replay.dump.index
    pending = entries[applied + 1 - first_index :]
    machine, configuration = _load_initial_state(directory, header, replay.dump)
    configuration = _find_latest_configuration(configuration, pending)
    committed = min(max(replay.commit_index, applied), last_index)
    if len(configuration.voters) == 1:
        committed = last_index
    until = last_index if include_uncommitted else committed
    doubtful = 0
    committed_revision = machine.revision
    unapplied = None
    for data, index, _ in _read_entries(directory, pending[: until - applied]):
        try:
            writes = _apply_entry(machine, data, index)
        except Exception as error:  # noqa: BLE001 - the caller reports it, whatever the cause
            unapplied = UnappliedEntries(index, last_index, explain_apply_failure(index, error))
            break
        if index > committed:
            doubtful += writes
        else:
            committed_revision = machine.revision
    if unapplied is not None:
        # The failed entry may have changed some rows already, so the state is built again.
        until = unapplied.first_index - 1
        machine, _ = _load_initial_state(directory, header, replay.dump)
        for data, index, _ in _read_entries(directory, pending[: until - applied]):
            _apply_entry(machine, data, index)
    term = entries[until - first_index][TERM]
    return StoredState(
        machine,
        configuration,
        until,
        term,
        last_index,
        last_term,
        doubtful,
        committed_revision,
        unapplied,
    )


def _read_entries(directory: Path, entries: list[Entry]) -> Iterator[Entry]:
    """Yield `entries` with their data, of which only a little is in memory at a time."""
    log_directory = directory / "log"
    try:
        yield from iter_loaded_entries(entries, partial(load_entries, log_directory))
    except ReadPostponed as error:
        raise LogFault(f"cannot read the log in {log_directory}: {error.strerror}") from error


def _load_initial_state(
    directory: Path, header: Header, ref: DumpRef | None
) -> tuple[StateMachine, Configuration]:
    """Load the state and the membership to which the log is applied."""
    if ref is None:
        return StateMachine(), header.members
    dump = load_dump(directory / "dumps", ref, header.lineage, pause=lambda: None)
    return dump.machine, membership.decode(dump.header.configuration)


def _find_latest_configuration(configuration: Configuration, entries: list[Entry]) -> Configuration:
    """Return the newest valid membership in `entries`, committed or not."""
    for data, _, _ in entries:
        if data[:1] == bytes([MEMBERSHIP]) and membership.is_configuration(get_payload(data)):
            configuration = membership.decode(get_payload(data))
    return configuration


def _apply_entry(machine: StateMachine, data: bytes, index: int) -> int:
    """Apply the commands of one entry and return their number."""
    if get_kind(data) == MEMBERSHIP:
        # `_find_latest_configuration` skips an invalid one, so it is reported from here.
        membership.decode(get_payload(data))
    if get_kind(data) != REGULAR:
        return 0
    time_ms, commands = decode_commands(data)
    for command in commands:
        machine.apply(command, Stamp(index, time_ms))
    return len(commands)
