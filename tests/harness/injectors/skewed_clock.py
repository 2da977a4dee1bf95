"""Shift the wall clocks of running processes, using a preloaded library built with gcc."""

from __future__ import annotations

import struct
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

_SOURCE: Final = Path(__file__).with_name("skewed_clock.c")


class SkewedClocks:
    """One adjustable wall clock for each name. Monotonic clocks are not affected."""

    def __init__(self, directory: Path, names: Iterable[str]) -> None:
        """Build the library in `directory`.

        Raise FileNotFoundError if gcc is missing, or CalledProcessError if it fails.
        """
        directory.mkdir(exist_ok=True)
        self._directory = directory
        self._library = directory / "skewed_clock.so"
        command = ["gcc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o"]
        subprocess.run([*command, self._library, _SOURCE, "-ldl"], check=True)
        for name in names:
            self.set(name, 0.0)

    def env(self, name: str) -> dict[str, str]:
        """Return the environment variables that make a process use the named clock."""
        skew = self._directory / name
        return {"LD_PRELOAD": str(self._library), "HEROCTL_CLOCK_SKEW": str(skew)}

    def set(self, name: str, seconds: float) -> None:
        """Set the offset of the named clock to `seconds`."""
        path = self._directory / name
        path.touch()
        with path.open("r+b") as file:  # Write in place, because processes have the file mapped.
            file.write(struct.pack("=q", round(seconds * 1e9)))
