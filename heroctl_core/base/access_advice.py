"""Advise how to give a service access to a path. It cannot be run as another user instead."""

from __future__ import annotations

import os
from pathlib import Path

from .formatting import shell_quote


def advise_service_access(path: Path, *, through_group: bool = False) -> str:
    """Return the step that lets this process's user use `path`, which it was denied.

    With `through_group`, the file keeps its owner, because the service must not change it.
    """
    user = _get_user_name()
    absolute = path.absolute()
    visible = next(each for each in (absolute, *absolute.parents) if os.path.lexists(each))
    if visible != absolute or not os.access(absolute, os.F_OK):
        # The directory may be /root or /mnt, which must not be given away.
        return f"user {user} has no access to {visible}: grant it, or choose another path"
    if absolute.stat().st_uid != os.geteuid():
        if through_group:
            group = f":{_get_group_name()}"
            chown = f"sudo chown {shell_quote(group)} {shell_quote(absolute)}"
            return f"run: {chown} && sudo chmod g+r {shell_quote(absolute)}"
        return f"run: sudo chown {shell_quote(user)} {shell_quote(absolute)}"
    return f"run: sudo chmod u+rwX {shell_quote(absolute)}"


def _get_user_name() -> str:
    """Return the name of this process's user, or its id. In a container, it may have no name."""
    import pwd  # Windows, where only clients run, does not have this module.

    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def _get_group_name() -> str:
    import grp

    try:
        return grp.getgrgid(os.getegid()).gr_name
    except KeyError:
        return str(os.getegid())
