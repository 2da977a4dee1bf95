"""Detect HeroCtl's systemd unit, so that hints can name the right commands."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Final

from . import portable

_SYSTEMD_UNIT: Final = "heroctl-server.service"


def has_systemd_unit() -> bool:
    """Check whether HeroCtl's systemd unit is installed on this machine, for use in hints."""
    directories = ("/etc/systemd/system", "/usr/lib/systemd/system")
    return any(Path(directory, _SYSTEMD_UNIT).exists() for directory in directories)


@cache
def runs_in_systemd_unit() -> bool:
    """Check whether this process runs in HeroCtl's systemd unit, for use in hints."""
    return _SYSTEMD_UNIT in (portable.read_proc("self/cgroup") or "")
