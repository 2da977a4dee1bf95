"""Operator messages about conflicts between generations. This module is pure."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ...base.formatting import format_count, shell_quote
from ...base.recorded_phrases import UNCONFIRMED
from ...state.envelope import decode
from ..datadir.header import Header
from ..log.entries import REGULAR, Entry, decode_commands, get_kind
from ..network.handshake import Hello, extends_lineage
from .rules import DepartureRecord

_DESTROYED: Final = "permanently destroyed, run: heroctl cluster resume --others-destroyed"

# The usual hint for a lost quorum suggests a forced bootstrap, which would make things worse here.
SUSPENDED_HINT: Final = (
    "do not force a bootstrap: run heroctl status for instructions. To resume a "
    "contested node, stop the nodes that it names and start it first"
)
CONTESTED_HINT: Final = "decide which cluster to keep; heroctl status shows the commands for each"
KEEP_SURVIVOR_COMMANDS: Final = (
    "heroctl snapshot save emergency.tar.gz, then "
    "heroctl snapshot restore emergency.tar.gz --force-bootstrap"
)
HAS_QUORUM_HINT: Final = (
    "to roll back to a snapshot without stopping any node, use --online instead "
    "of --force-bootstrap; or stop all nodes and restore on one of them"
)
_LISTED_COMMANDS_MAX: Final = 20
_SAVE_COMMAND: Final = "heroctl snapshot save FILE"


def format_yield_commands(restore_id: str) -> str:
    """Return the commands that save a node's writes and make it join another generation."""
    return f"{_SAVE_COMMAND}, then heroctl cluster yield {shell_quote(restore_id)}"


def describe_rejoining(*, is_from_arguments: bool) -> str:
    """Return the step that makes a machine join a cluster after its data was moved away."""
    if is_from_arguments:  # `heroctl join` would set up a server beside the program.
        return "start the program with the kept cluster's members in peers"
    return "run heroctl join HOST --key-file KIT"


def describe_conflict(header: Header, name: str, rival: Hello, *, is_from_arguments: bool) -> str:
    """Explain the conflict between node `name` and `rival`, and how to resolve it."""
    _, rival_restore_id = rival.lineage[-1]
    yield_to_rival = format_yield_commands(rival_restore_id)
    own_lineage = tuple((g.number, g.restore_id) for g in header.lineage)
    if extends_lineage(own_lineage, rival.lineage):
        take_over = f"run on {name}: heroctl cluster resume, then start them again"
        if not header.parent_voters:  # They do not probe a new machine, and would serve again.
            rejoin = describe_rejoining(is_from_arguments=is_from_arguments)
            take_over = (
                f"move their data directories away, run on {name}: "
                f"heroctl cluster resume --others-destroyed, then on each of them: {rejoin}"
            )
        return (
            f"node {rival.name} still serves the generation from before the restore, with a "
            f"quorum. To keep that cluster, run on {name}: {yield_to_rival}. To keep the restore, "
            f"run on {rival.name}: {_SAVE_COMMAND}, stop it and its peers, {take_over}"
        )
    return (
        f"node {rival.name} has restore {rival_restore_id}, {name} has {header.restore_id}, and "
        f"neither descends from the other. To keep the data of {rival.name}, run on {name}: "
        f"{yield_to_rival}, then on {rival.name}: heroctl cluster resume. To keep this node's "
        f"data, run on {rival.name}: {format_yield_commands(header.restore_id)}, then on {name}: "
        "heroctl cluster resume"
    )


def describe_earlier_conflict(silent_addresses: Iterable[str]) -> str:
    """Explain that a node is not serving because it saw a split brain before its restart."""
    return (
        "CONTESTED before this start: this node will serve once each of these addresses has "
        f"responded or refused the connection: {', '.join(silent_addresses)}. "
        f"If those nodes are {_DESTROYED}"
    )


def describe_unconfirmed_generation(
    header: Header, departed_voters: frozenset[str], note: str | None = None
) -> str:
    """Return a warning that names the voters that have not yet joined a restored cluster.

    `departed_voters` are the voters of the cluster before the restore that have already left it.
    `note` describes an automatic confirmation, which does not depend on them.
    """
    if note is not None:
        return f"{UNCONFIRMED}backups are on hold. {note}"
    if not header.parent_voters:
        return f"{UNCONFIRMED}backups are on hold. If the old machines are {_DESTROYED}"
    missing = sorted(s.name for m, s in header.parent.members.items() if m not in departed_voters)
    return (
        f"{UNCONFIRMED}backups wait for {format_count(len(missing), 'former member')}: "
        f"{', '.join(missing)}. Start them with their original disks. If those are {_DESTROYED}"
    )


def describe_split_brain(other: Hello, *, is_from_arguments: bool) -> str:
    """Describe a split brain in which two generations serve and neither yields."""
    number, _ = other.lineage[-1]
    return (
        f"SPLIT: node {other.name} also serves generation {number} with a quorum, "
        "and the writes of the two clusters will never be merged. On the one that you give up, run "
        f"{_SAVE_COMMAND}, stop its nodes, move their data directories away, then on each of them: "
        f"{describe_rejoining(is_from_arguments=is_from_arguments)}"
    )


def describe_pending_join(departure: DepartureRecord) -> str:
    """Return a warning that this node left its cluster and is waiting for the restored one."""
    return (
        f"this node has left its generation for restore {departure.followed} and is waiting for a "
        "node that serves it: start that node; to join a different generation, run: "
        "heroctl cluster yield NODE"
    )


def describe_departure(header: Header, peer: Hello, quarantined: Path, summary: str) -> str:
    """Explain that a node has left the generation of `header`, and how to read what it kept.

    The command is given even if `summary` is empty, because a summary omits compacted writes, and
    those that the restored node had in its log but not in its snapshot.
    """
    number, _ = peer.lineage[-1]
    known = f", including {summary}" if summary else ""
    return (
        f"left generation {header.generation} for generation {number} of node {peer.name}; "
        f"any data missing from the new generation is kept in {quarantined}{known}; to read that "
        "data, run: heroctl snapshot save kept.tar.gz --data-dir "
        f"{shell_quote(quarantined)}"
    )


def summarize_abandoned_commands(entries: Iterable[Entry], known_index: int) -> str:
    """Summarize the commands after `known_index`, naming the last twenty.

    Returns "" if there are none. Some may never have been committed. The entries are quarantined
    with their generation, and the summary helps an operator judge whether they matter.
    """
    descriptions = [
        description
        for data, index, _ in entries
        if index > known_index
        for description in _describe_entry_commands(data)
    ]
    if not descriptions:
        return ""
    listed = descriptions[-_LISTED_COMMANDS_MAX:]
    unlisted_count = len(descriptions) - len(listed)
    older = f"{unlisted_count} older ones, " if unlisted_count else ""
    return f"{format_count(len(descriptions), 'command')}: {older}{', '.join(listed)}"


def _describe_entry_commands(data: bytes) -> list[str]:
    if get_kind(data) != REGULAR:
        return []
    _, commands = decode_commands(data)
    return [_describe_command(envelope) for envelope in commands]


def _describe_command(envelope: bytes) -> str:
    try:
        command = decode(envelope).command
    except ValueError:
        return "a command from another release"
    name = getattr(command, "name", "")
    return f"{type(command).__name__} {name}".strip()
