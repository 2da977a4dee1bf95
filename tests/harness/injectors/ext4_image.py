"""An ext4 file system in an image file that can lose power. Requires root and loop devices."""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import subprocess
from pathlib import Path
from typing import Final

_CLONE_NEWNS: Final = 0x0002_0000
_EXT4_IOC_SHUTDOWN: Final = 0x8004_587D
_EXT4_GOING_FLAGS_NOLOGFLUSH: Final = 2


class ImageError(Exception):
    """An image could not be created, mounted or shut down."""


def enter_private_mount_namespace() -> None:
    """Hide later mounts from other processes, and let them end with this one and its children."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS) != 0:
        raise ImageError(f"cannot create a mount namespace: {os.strerror(ctypes.get_errno())}")
    _run("mount", "--make-rprivate", "/")


class Ext4Image:
    """The image file `path`, which appears at `mount_point` from mount() until unmount()."""

    def __init__(self, path: Path, mount_point: Path) -> None:
        self.path = path
        self.mount_point = mount_point
        self._device: int | None = None  # The number of the loop device, while it is mounted.

    def create(self, size_bytes: int) -> None:
        """Create a sparse image with an empty file system. The file must not exist."""
        with self.path.open("xb") as file:
            file.truncate(size_bytes)
        _run("mkfs.ext4", "-q", "-b", "4096", self.path)

    def mount(self) -> None:
        """Mount the image on a free loop device. This replays the journal, as a boot does."""
        self.mount_point.mkdir(exist_ok=True)
        # By default, ext4 commits every 5 s, which could hide a missing sync.
        _run("mount", "-t", "ext4", "-o", "loop,commit=300", self.path, self.mount_point)
        name = _run("losetup", "--noheadings", "--output", "NAME", "--associated", self.path)
        self._device = Path(name.strip()).stat().st_rdev

    def unmount(self) -> None:
        """Unmount the image, which also frees its loop device."""
        self._device = None
        _run("umount", self.mount_point)

    def is_writing(self) -> bool:
        """Check whether the loop device has a write request in flight."""
        assert self._device is not None
        device = f"{os.major(self._device)}:{os.minor(self._device)}"
        _, writes = Path("/sys/dev/block", device, "inflight").read_text().split()
        return int(writes) > 0

    def shut_down(self) -> None:
        """Stop the file system without flushing its data or journal, as a power failure does.

        Raises:
            ImageError: The mount point does not show this image. Nothing was shut down.
        """
        fd = os.open(self.mount_point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # The ioctl stops whichever file system holds the descriptor, even the machine's root.
            if os.fstat(fd).st_dev != self._device:
                raise ImageError(f"refusing to shut down {self.mount_point}: it is not {self.path}")
            fcntl.ioctl(fd, _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(fd)


def _run(*command: str | Path) -> str:
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise ImageError(f"{command[0]} is not installed") from None
    if result.returncode != 0:
        raise ImageError(f"{command[0]} failed: {result.stderr.strip()}")
    return result.stdout
