"""Detect the file system of a path and decide whether other users can access a file on it."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from .. import portable

# Locks and fsync on these file systems do not give the guarantees that HeroCtl relies on.
NETWORK_FILE_SYSTEMS: Final = frozenset(
    {
        *("9p", "afs", "beegfs", "ceph", "cifs", "lustre", "ncpfs", "nfs", "nfs4", "smb3", "smbfs"),
        *("fuse.ceph", "fuse.glusterfs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs"),
        *("afpfs", "webdav"),
    }
)
_IN_MEMORY: Final = frozenset({"ramfs", "tmpfs"})
_ESCAPE: Final = re.compile(r"\\([0-7]{3})")


def detect_file_system(path: Path | str) -> str:
    """Return the type of the file system that contains `path` on this machine."""
    return find_mounted_file_system(Path(path).resolve(), portable.read_mount_table())


def is_accessible_to_others(path: Path | str, status: os.stat_result) -> bool:
    """Check whether users other than the owner can read or write a file.

    Secrets that Kubernetes or Swarm mounts into a container are exempt: they are owned by root, in
    memory and read-only, and cannot be chmodded from inside. A read-only mount alone is not enough,
    because systemd makes most of the disk read-only for a service. Windows has access
    control lists instead of these permission bits, and they are not checked.
    """
    if portable.IS_WINDOWS or not status.st_mode & 0o077:
        return False
    only_root_can_write = status.st_uid == 0 and not status.st_mode & 0o022
    is_read_only = os.statvfs(path).f_flag & os.ST_RDONLY
    return not (only_root_can_write and is_read_only and detect_file_system(path) in _IN_MEMORY)


def find_mounted_file_system(path: Path, mounts: str) -> str:
    """Look up the file system type of an absolute path in a mount table, or return "unknown"."""
    deepest = 0
    kind = "unknown"
    for line in mounts.splitlines():
        fields = line.split(" ")
        if len(fields) < 3:
            continue
        mount_point = Path(unescape_mount_path(fields[1]))
        # A later mount on the same mount point hides the earlier one.
        if path.is_relative_to(mount_point) and len(mount_point.parts) >= deepest:
            deepest = len(mount_point.parts)
            kind = fields[2]
    return kind


def unescape_mount_path(text: str) -> str:
    """Decode the octal escapes with which a mount table writes spaces and backslashes."""
    return _ESCAPE.sub(lambda match: chr(int(match[1], 8)), text)
