"""Set how long the disk syncs of running processes take, using a preloaded library built with gcc.

By default the delay replaces the real sync, so other tests that use the same disk cannot add to it.
A delay of `math.inf` makes the disk hang until the next `set`.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

_SOURCE: Final = Path(__file__).with_suffix(".c")


class SlowDisks:
    """One adjustable disk for each name. At first, syncs take no time."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self._directory = directory
        self._library = directory / "slow_disk.so"
        command = ["gcc", "-Wall", "-Werror", "-shared", "-fPIC", "-o"]
        subprocess.run([*command, self._library, _SOURCE], check=True)

    def env(self, name: str, *, keeps_syncs: bool = False) -> dict[str, str]:
        """Return the environment variables that make a process use the named disk.

        With `keeps_syncs`, the real sync follows the delay.
        """
        env = {"LD_PRELOAD": str(self._library), "SLOW_DISK_DELAY": str(self._directory / name)}
        return env | {"SLOW_DISK_SYNCS": "1"} if keeps_syncs else env

    def set(self, name: str, sync_s: float) -> None:
        """Make each sync on the named disk take `sync_s`, including those in progress."""
        link = self._directory / f"{name}.new"
        link.symlink_to(str(sync_s))
        link.replace(self._directory / name)
