"""Tests for the summary of commands that a node takes into quarantine."""

from __future__ import annotations

from heroctl_core.base.codec import pack
from heroctl_core.raft.generations.messages import summarize_abandoned_commands
from heroctl_core.raft.log.entries import Entry
from heroctl_core.state.commands import Command, DeleteJob, PutJob
from heroctl_core.state.envelope import Envelope, encode


def entry(index: int, *commands: Command) -> Entry:
    envelopes = [encode(Envelope(bytes(16), 1, "root", "test", each)) for each in commands]
    return b"\x00" + pack([1, envelopes]), index, 1


def test_commands_after_the_known_index_are_listed() -> None:
    log = [
        (b"\x01", 1, 0),
        entry(2, PutJob("known", b"", {}, None)),
        (b"\x01", 3, 1),
        entry(4, PutJob("web", b"", {}, None), DeleteJob("db", None)),
    ]
    assert summarize_abandoned_commands(log, 2) == "2 commands: PutJob web, DeleteJob db"
    assert summarize_abandoned_commands(log, 4) == ""


def test_only_the_newest_commands_are_listed() -> None:
    log = [entry(i, PutJob(f"j{i}", b"", {}, None)) for i in range(1, 31)]
    summary = summarize_abandoned_commands(log, 0)
    assert summary.startswith("30 commands: 10 older ones, PutJob j11, ")
    assert summary.endswith(", PutJob j30")


def test_command_from_another_release_is_counted() -> None:
    strange = b"\x00" + pack([1, [pack([9999, 1, bytes(16), 1, "a", "b", []])]])
    assert (
        summarize_abandoned_commands([(strange, 5, 1)], 4)
        == "1 command: a command from another release"
    )
