"""What file system a path is on, and what that says about who can read a file there."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

# Their locks and their fsync do not promise what ours rely on.
NETWORK_FILE_SYSTEMS: Final = frozenset(
    {
        *("9p", "afs", "beegfs", "ceph", "cifs", "lustre", "ncpfs", "nfs", "nfs4", "smb3", "smbfs"),
        *("fuse.ceph", "fuse.glusterfs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs"),
    }
)
_IN_MEMORY: Final = frozenset({"ramfs", "tmpfs"})
_ESCAPES: Final = (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\"))


def file_system_of(path: Path | str) -> str:
    """The type of the file system that holds a path on this machine."""
    mounts = Path("/proc/self/mounts").read_text(encoding="utf-8", errors="surrogateescape")
    return file_system(Path(path).resolve(), mounts)


def is_open_to_others(path: Path | str, status: os.stat_result) -> bool:
    """Whether others than the owner can read or write a file.

    What Kubernetes or Swarm mounts for a container does not count: it is root's, in memory and
    read-only, and nobody there can chmod it. Read-only alone says nothing: systemd makes most of
    the disk so for a service.
    """
    if not status.st_mode & 0o077:
        return False
    is_roots = status.st_uid == 0 and not status.st_mode & 0o022
    is_read_only = os.statvfs(path).f_flag & os.ST_RDONLY
    return not (is_roots and is_read_only and file_system_of(path) in _IN_MEMORY)


def file_system(path: Path, mounts: str) -> str:
    """The type of the file system that holds an absolute path; "unknown" without any mount."""
    deepest, kind = 0, "unknown"
    for line in mounts.splitlines():
        fields = line.split(" ")
        if len(fields) < 3:
            continue
        point = Path(_unescaped(fields[1]))
        # A later mount on the same point covers the earlier one.
        if path.is_relative_to(point) and len(point.parts) >= deepest:
            deepest, kind = len(point.parts), fields[2]
    return kind


def _unescaped(text: str) -> str:
    for code, char in _ESCAPES:
        text = text.replace(code, char)
    return text
