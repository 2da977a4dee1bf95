"""A model of a directory that keeps only what POSIX promises after a power failure.

What the directory holds at the start is durable. Data, sizes, owners and modes become durable when
their file is synced, and names when their directory is. A rename is atomic, and a write can be torn
at its first sectors. Any other change may be lost, whatever happens to earlier and later ones. Real
file systems keep more order than this.

Sockets, symbolic links and times are not modeled. A user's group has the same id as the user.
"""

from __future__ import annotations

import os
import re
import stat
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Literal

from .trace import SystemCall, decode_bytes, decode_path

END: Final = sys.maxsize  # The instant after the last call. Other instants are lines of the trace.
UMASK: Final = 0o022
_START: Final = -1
_SECTOR_BYTES: Final = 512
# A faulty search of a torn write may fail for only one of five consecutive cuts.
_CUTS_MAX: Final = 6
_NEW_THREAD_CALLS: Final = ("clone", "clone3", "fork", "vfork")

ChangeKind = Literal["names", "data", "torn data", "size", "owner", "mode"]


@dataclass(eq=False, slots=True)
class Inode:
    """A file or directory with all its changes. `entries` and `size` are the latest values."""

    is_directory: bool
    mode: int
    user: int
    group: int
    entries: dict[str, Inode | None] = field(default_factory=dict)
    size: int = 0
    changes: list[Change] = field(default_factory=list)


@dataclass(eq=False, slots=True)
class Change:
    """What a power failure keeps or loses as a whole.

    Attributes:
        inode: The file or directory whose sync makes the change durable.
        kind: What changes. "torn data" is a part of a write other than its first.
        value: For names, a list of (directory, name, inode or None). For data, (offset, bytes).
            For an owner, (user, group), of which one may be -1.
        description: The change in words, for the message of a failed test.
        made_at: The instant of the change.
        durable_at: The instant of the sync that made it durable.
    """

    inode: Inode
    kind: ChangeKind
    value: Any
    description: str
    made_at: int
    durable_at: int


class DiskModel:
    """The changes that traced processes make below `root`, and what they print."""

    def __init__(self, root: Path) -> None:
        """Read what `root` holds before the processes start."""
        self.root = root
        self.changes: list[Change] = []
        self.syncs: list[tuple[int, str]] = []  # The instant at which each ended, and its file.
        self.printed: list[tuple[int, bytes]] = []
        self._output = ""
        self._now = _START
        self._offsets: dict[tuple[Inode, int], int | None] = {}  # None means appending.
        self._descriptor_paths: dict[tuple[int, str], str] = {}
        self._working_directories: dict[int, str] = {}
        self._parents: dict[int, int] = {}
        self._users: dict[int, int] = {}
        self.top = self._scan(root)

    def replay(self, calls: Sequence[SystemCall], output: Path) -> None:
        """Apply the calls of a trace. What they write to the file `output` counts as printed."""
        self._output = str(output)
        # A new thread can make its first call before the call that created it has returned.
        self._parents = {c.result: c.thread for c in calls if c.name in _NEW_THREAD_CALLS}
        for call in calls:
            self._now = call.ended
            if call.name == "setresuid":
                self._users[call.thread] = int(call.args[1])
            elif call.name == "openat":
                self._open(call)
            elif call.name not in _NEW_THREAD_CALLS:
                self._apply(call, self._list_paths(call))

    def _scan(self, path: Path) -> Inode:
        status = path.lstat()
        inode = Inode(path.is_dir(), stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid)
        if inode.is_directory:
            children = (child for child in path.iterdir() if not child.is_socket())
            inode.entries = {child.name: self._scan(child) for child in children}
            self._add(inode, "names", [(inode, *entry) for entry in inode.entries.items()], "")
        else:
            self._resize(inode, status.st_size, "")
            self._add(inode, "data", (0, path.read_bytes().rstrip(b"\0")), "")
        return inode

    def _list_paths(self, call: SystemCall) -> list[str]:
        """Return the absolute paths that a call names, or else the path of its descriptor."""
        if "write" in call.name or not any(arg.startswith('"') for arg in call.args):
            return [decode_path(call.args[0])]
        paths = []
        for previous, arg in zip(["", *call.args], call.args, strict=False):
            if arg.startswith('"'):
                base = self._working_directories.get(call.thread, "/")
                if "<" in previous:
                    base = decode_path(previous)
                path = os.path.normpath(os.path.join(base, decode_path(arg)))
                paths.append(self._descriptor_paths.get((call.thread, path), path))
        return paths

    def _open(self, call: SystemCall) -> None:
        path = call.result_path
        flags = call.args[2]
        if call.args[0].startswith("AT_FDCWD<"):
            self._working_directories[call.thread] = decode_path(call.args[0])
        self._descriptor_paths[call.thread, f"/proc/self/fd/{call.result}"] = path
        inode = self._find(path)
        if inode is None and "O_CREAT" in flags:
            inode = self._create(call, path, is_directory=False)
        elif inode is not None and "O_TRUNC" in flags:
            self._resize(inode, 0, path)
        if inode is not None:
            self._offsets[inode, call.result] = None if "O_APPEND" in flags else 0

    def _apply(self, call: SystemCall, paths: list[str]) -> None:
        name = call.name
        path = paths[0]
        inode = self._find(path)
        if name == "write" and path == self._output:
            self.printed.append((call.began, decode_bytes(call.args[1])[: call.result]))
        elif name.startswith("mkdir"):
            self._create(call, path, is_directory=True)
        elif inode is None:
            return
        elif name.startswith("rename"):
            self._change_names(f"rename to {paths[1]}", (paths[1], inode), (path, None))
        elif name.startswith("link"):
            self._change_names(f"link {paths[1]}", (paths[1], inode))
        elif name.startswith(("unlink", "rmdir")):
            self._change_names(f"deletion of {path}", (path, None))
        elif name.endswith("sync"):
            self._sync(call, inode, path)
        elif "chown" in name:
            user, group, *_ = (int(arg) for arg in call.args[1:] if re.fullmatch(r"-?\d+", arg))
            self._add(inode, "owner", (user, group), f"owner of {path}")
        elif "chmod" in name:
            self._add(inode, "mode", int(call.args[-1], 8), f"mode of {path}")
        else:
            self._change_content(call, inode, path)

    def _change_content(self, call: SystemCall, inode: Inode, path: str) -> None:
        args = call.args
        file = inode, int(args[0].partition("<")[0])
        offset = self._offsets.get(file)
        if call.name == "pwrite64":
            self._write(inode, decode_bytes(args[1])[: call.result], int(args[3]), path)
        elif call.name == "write":
            start = inode.size if offset is None else offset
            self._write(inode, decode_bytes(args[1])[: call.result], start, path)
            self._offsets[file] = None if offset is None else offset + call.result
        elif call.name == "lseek":
            self._offsets[file] = None if offset is None else call.result
        elif call.name == "ftruncate":
            self._resize(inode, int(args[1]), path)
        elif call.name == "fallocate":
            self._resize(inode, max(inode.size, int(args[2]) + int(args[3])), path)

    def _find(self, path: str) -> Inode | None:
        if not Path(path).is_relative_to(self.root):
            return None
        inode: Inode | None = self.top
        for name in Path(path).relative_to(self.root).parts:
            inode = inode and inode.entries.get(name)
        return inode

    def _get_user(self, thread: int) -> int:
        while thread not in self._users and thread in self._parents:
            thread = self._parents[thread]
        return self._users.get(thread, os.geteuid())

    def _add(self, inode: Inode, kind: ChangeKind, value: Any, description: str) -> Change:
        description = description.replace(f"{self.root}/", "")
        durable_at = _START if self._now == _START else END
        change = Change(inode, kind, value, description, self._now, durable_at)
        inode.changes.append(change)
        self.changes.append(change)
        return change

    def _create(self, call: SystemCall, path: str, *, is_directory: bool) -> Inode:
        user = self._get_user(call.thread)
        inode = Inode(is_directory, int(call.args[-1], 8) & ~UMASK, user, user)
        self._change_names(f"creation of {path}", (path, inode))
        return inode

    def _change_names(self, description: str, *entries: tuple[str, Inode | None]) -> None:
        """Change names atomically. A sync of the first one's directory makes that durable."""
        edits = [
            (directory, os.path.basename(path), inode)
            for path, inode in entries
            if (directory := self._find(os.path.dirname(path))) is not None
        ]
        if not edits:
            return
        change = self._add(edits[0][0], "names", edits, description)
        for directory, name, inode in edits:
            directory.entries[name] = inode
            if directory is not change.inode:
                directory.changes.append(change)

    def _resize(self, inode: Inode, size: int, path: str) -> None:
        inode.size = size
        self._add(inode, "size", size, f"size of {path}")

    def _write(self, inode: Inode, data: bytes, offset: int, path: str) -> None:
        if offset + len(data) > inode.size:
            self._resize(inode, offset + len(data), path)
        end = offset + len(data)
        first_cut = (offset // _SECTOR_BYTES + 1) * _SECTOR_BYTES
        cuts = range(first_cut, end, _SECTOR_BYTES)[:_CUTS_MAX]
        for start, stop in pairwise([offset, *cuts, end]):
            kind: ChangeKind = "data" if start == offset else "torn data"
            part = data[start - offset : stop - offset]
            self._add(inode, kind, (start, part), f"data of {path} at {start}")

    def _sync(self, call: SystemCall, inode: Inode, path: str) -> None:
        self.syncs.append((call.ended, os.path.relpath(path, self.root)))
        is_data_only = call.name == "fdatasync"
        for change in inode.changes:
            is_skipped = is_data_only and change.kind in ("owner", "mode")
            if change.inode is inode and change.made_at < call.began and not is_skipped:
                change.durable_at = min(change.durable_at, call.ended)
