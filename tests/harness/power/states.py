"""Build the states in which a power failure could leave a modeled directory.

The power fails during each sync, and after the last call. Of the changes that are not durable by
then, a state loses one, all but one, all from one onward, or all data.
"""

from __future__ import annotations

import os
import random
import re
import shutil
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import Final

from .model import END, Change, DiskModel, Inode

# The content of these files does not matter after a crash, so it makes no state distinct.
# SQLite rebuilds its shared-memory file, which it writes through a mapping that is not recorded.
_SCRATCH_FILE: Final = re.compile(r"(\.partial|\.segment\.new|\.db-shm|/lock|/spool/.+)$")
_IN_SPOOL: Final = re.compile(r"/spool/[^/]+/")


@dataclass(frozen=True, slots=True)
class Entry:
    """A file or directory of a state. `content` omits the zeros at the end of a file."""

    is_directory: bool
    mode: int
    user: int
    group: int
    size: int = 0
    content: bytes = field(default=b"", repr=False)
    inode: Inode | None = field(default=None, compare=False, repr=False)


Tree = dict[str, Entry]  # By relative path. A directory precedes its entries.


@dataclass(frozen=True, slots=True, eq=False)
class State:
    """A directory after a power failure.

    Attributes:
        tree: What the directory holds.
        output: What the commands had printed.
        description: When the power failed, and what was lost.
        has_lost_all: Whether only durable changes were kept.
        is_torn: Whether the changes were kept up to the middle of a write.
    """

    tree: Tree = field(repr=False)
    output: str = field(repr=False)
    description: str
    has_lost_all: bool
    is_torn: bool


def list_states(model: DiskModel) -> list[State]:
    """Return the distinct states, each with the output of the last instant at which it occurs."""
    instants = [(at, f"during the sync of {name} (line {at})") for at, name in model.syncs]
    states: dict[object, State] = {}
    for at, when in [*instants, (END, "after the end")]:
        printed = b"".join(data for printed_at, data in model.printed if printed_at < at)
        unsynced = _list_unsynced_changes(model, at)
        for lost in _choose_losses(unsynced):
            tree = build_tree(model, at, set(lost))
            key = _identify(tree)
            earlier = states.pop(key, None)
            losses = ", ".join(change.description for change in lost) or "nothing"
            is_end = bool(lost) and lost == unsynced[-len(lost) :]
            is_torn = is_end and lost[0].kind == "torn data"
            states[key] = State(
                tree,
                printed.decode(errors="replace"),
                f"the power fails {when}; lost: {losses}",
                has_lost_all=lost == unsynced or bool(earlier and earlier.has_lost_all),
                is_torn=is_torn or bool(earlier and earlier.is_torn),
            )
    return list(states.values())


def sample_states(states: Sequence[State], count: int, seed: str) -> list[State]:
    """Return the states that lose the most after each report, and `count` others at random."""
    after_reports = {s.output: s for s in reversed(states) if s.output and s.has_lost_all}
    others = [state for state in states if state is not after_reports.get(state.output)]
    chosen = random.Random(seed).sample(others, min(count, len(others)))
    return [*after_reports.values(), *chosen]


def _list_unsynced_changes(model: DiskModel, at: int) -> list[Change]:
    """Return the changes that are not durable at an instant, except those that cannot matter."""
    changes = [change for change in model.changes if change.made_at < at <= change.durable_at]
    trees = (build_tree(model, at, ()), build_tree(model, at, set(changes)))
    paths = [(path, entry.inode) for tree in trees for path, entry in tree.items()]
    visible = {inode for path, inode in paths if not _IN_SPOOL.search(path)}
    read = {inode for path, inode in paths if not _SCRATCH_FILE.search(path)}
    return [
        change
        for change in changes
        if change.kind == "names"
        or change.inode in (visible if change.kind in ("owner", "mode") else read)
    ]


def _choose_losses(unsynced: list[Change]) -> Iterator[list[Change]]:
    for position, change in enumerate(unsynced):
        yield [other for other in unsynced if other is not change]
        yield unsynced[position:]
    yield [change for change in unsynced if change.kind in ("data", "torn data")]
    yield [change for change in unsynced if change.kind in ("data", "torn data", "size")]
    yield []
    yield from ([change] for change in unsynced)


def _identify(tree: Tree) -> object:
    return tuple(
        (path, replace(entry, size=0, content=b"") if _SCRATCH_FILE.search(path) else entry)
        for path, entry in tree.items()
        if not _IN_SPOOL.search(path)
    )


def build_tree(model: DiskModel, at: int, lost: Collection[Change]) -> Tree:
    """Return what the directory holds at the instant `at`, without the changes `lost`."""
    tree: Tree = {}

    def visit(path: str, inode: Inode) -> None:
        kept = tuple(c for c in inode.changes if c.made_at < at and c not in lost)
        tree[path] = _build_entry(inode, kept)
        edits = (edit for change in kept if change.kind == "names" for edit in change.value)
        children = {name: child for directory, name, child in edits if directory is inode}
        for name, child in sorted(children.items()):
            if child is not None:
                visit(f"{path}/{name}", child)

    visit(".", model.top)
    return tree


def read_tree(root: Path) -> Tree:
    """Return what a real directory holds."""
    return build_tree(DiskModel(root), END, ())


@lru_cache(maxsize=1024)
def _build_entry(inode: Inode, changes: tuple[Change, ...]) -> Entry:
    mode, user, group = inode.mode, inode.user, inode.group
    size = 0
    content = bytearray()
    for change in changes:
        if change.kind == "mode":
            mode = change.value
        elif change.kind == "owner":
            user = user if change.value[0] == -1 else change.value[0]
            group = group if change.value[1] == -1 else change.value[1]
        elif change.kind == "size":
            size = change.value
            del content[size:]
        elif change.kind != "names":
            offset, data = change.value
            content += bytes(max(0, offset - len(content)))
            content[offset : offset + len(data)] = data
    visible = bytes(content[:size].rstrip(b"\0"))
    return Entry(inode.is_directory, mode, user, group, size, visible, inode)


def write_tree(tree: Tree, root: Path) -> None:
    """Replace the directory `root` with `tree`."""
    shutil.rmtree(root)
    written: dict[Inode | None, Path] = {}
    for name, entry in tree.items():
        path = root / name
        if entry.is_directory:
            path.mkdir()
        elif entry.inode in written:
            path.hardlink_to(written[entry.inode])
        else:
            path.write_bytes(entry.content)
            os.truncate(path, entry.size)
            written[entry.inode] = path
        os.chown(path, entry.user, entry.group)
        path.chmod(entry.mode)
