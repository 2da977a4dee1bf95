"""What an operator reads where generations meet: who stands against whom, what to type, and what a
node has left behind. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from ...base import codec
from ...base.formatting import in_command
from ...state.envelope import decode
from .. import guard
from ..datadir.header import Header
from ..guard import Entry
from ..network.handshake import Hello, contains
from .rules import Left

_DESTROYED: Final = "destroyed for good: heroctl cluster resume --others-destroyed"

# The usual hint of a lost quorum, a forced bootstrap, would make things worse.
SUSPENDED: Final = (
    "nothing has to be forced: heroctl status says what to do. A contested node serves again when "
    "the nodes that it names are stopped and it is started first"
)
HAS_QUORUM: Final = (
    "to go back to a snapshot say --online in place of --force-bootstrap: nobody has to stop; or "
    "stop all nodes and restore on one of them"
)
_SHOWN_MAX: Final = 20


def why_contested(header: Header, name: str, rival: Hello) -> str:
    """Who stands against the generation of node `name`."""
    theirs, ours = in_command(rival.lineage[-1][1]), in_command(header.restore_id)
    mine = tuple((g.number, g.restore_id) for g in header.lineage)
    if contains(mine, rival.lineage):
        return (
            f"node {rival.name} still serves the generation before the restore, with a quorum. "
            f"To keep the restore: stop {rival.name} and the nodes with it, then on {name}: heroctl"
            f" cluster resume; then start them. To give it up, on {name}: heroctl cluster yield "
            f"{theirs}"
        )
    return (
        f"node {rival.name} has restore {theirs}, {name} has {ours}, and neither "
        f"continues the other. To keep that of {rival.name}, on {name}: heroctl cluster yield "
        f"{theirs}; to keep this one, on {rival.name}: heroctl cluster yield {ours}. "
        "Then on the one that is kept: heroctl cluster resume"
    )


def was_contested(silent: Iterable[str]) -> str:
    """Why a node that was contested before its start does not serve yet."""
    return (
        "CONTESTED before this start: this node serves when each of these has answered or refused "
        f"the connection: {', '.join(silent)}. When they are {_DESTROYED}"
    )


def unconfirmed(header: Header, gone: frozenset[str]) -> str:
    """Who of the voters that have to be fenced is missing; `gone` have left."""
    if not header.parent_voters:
        return (
            "UNCONFIRMED: no backup run begins. It is not known who voted in the generation before "
            f"the restore. When the other nodes of before are {_DESTROYED}"
        )
    before = header.lineage[:-1]
    # A restore over an unconfirmed generation still fences that one's parent.
    whose = (
        f"generation {before[0].number}"
        if len(before) == 1
        else f"the last confirmed generation before {header.generation}"
    )
    missing = sorted(s.name for m, s in header.parent.members.items() if m not in gone)
    return (
        f"UNCONFIRMED: no backup run begins. Of the {len(header.parent_voters)} voters of {whose} "
        f"these did not leave it yet: {', '.join(missing)}. Start them with the disks that they "
        f"had then; when those are {_DESTROYED}"
    )


def split(other: Hello) -> str:
    """Two generations that both serve, and neither of which may yield."""
    return (
        f"SPLIT: node {other.name} serves generation {other.lineage[-1][0]} with a quorum beside "
        "this one; their writes never come together. Stop the nodes of one of them"
    )


def waits(left: Left) -> str:
    """Why an empty folder does not join whom it meets."""
    return (
        f"this node has left its generation for restore {left.followed} and waits for a node that "
        "serves it; to join another one: heroctl cluster yield NODE"
    )


def left_behind(entries: Sequence[Entry], known_index: int) -> str:
    """The commands behind `known_index`, the newest twenty by name, as one text; "" for none. Some
    may never have been committed. The entries go into quarantine with the generation that a node
    leaves; these words tell an operator whether they matter."""
    words = [word for data, index, _ in entries if index > known_index for word in _words(data)]
    if not words:
        return ""
    older = f"{len(words) - _SHOWN_MAX} older ones, " if len(words) > _SHOWN_MAX else ""
    return f"{len(words)} commands: {older}{', '.join(words[-_SHOWN_MAX:])}"


def _words(data: bytes) -> list[str]:
    if data[0] != guard.REGULAR:
        return []
    return [_word(envelope) for envelope in codec.unpack(memoryview(data)[1:])[1]]


def _word(envelope: bytes) -> str:
    try:
        command = decode(envelope).command
    except ValueError:
        return "a command of another release"
    name = getattr(command, "name", "")
    return f"{type(command).__name__} {name}".strip()
