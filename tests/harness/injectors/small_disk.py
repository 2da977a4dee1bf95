"""A small file system for one directory that can be filled completely. Requires root."""

from __future__ import annotations

import errno
import subprocess
from pathlib import Path
from typing import Final

_BLOCK: Final = 65_536


class SmallDisk:
    """A tmpfs that covers `directory` from mount() until unmount()."""

    def __init__(self, directory: Path, megabytes: int) -> None:
        self.directory = directory
        self._megabytes = megabytes
        self._ballast = directory / "ballast"

    def mount(self) -> None:
        """Mount the file system, creating the directory if necessary."""
        self.directory.mkdir(parents=True, exist_ok=True)
        options = f"size={self._megabytes}m,mode=0700"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "small", self.directory], check=True)

    def unmount(self) -> None:
        """Unmount the file system and discard its contents."""
        subprocess.run(["umount", "--lazy", self.directory], check=True)

    def fill(self, *, leave_bytes: int = 0) -> None:
        """Use up all free space except for `leave_bytes`."""
        with self._ballast.open("ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(_BLOCK))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            file.truncate(max(0, file.tell() - leave_bytes))

    def free(self) -> None:
        """Release the space that `fill` used."""
        self._ballast.unlink(missing_ok=True)
