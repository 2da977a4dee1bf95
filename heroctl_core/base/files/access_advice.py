"""Advise how to give a service access to a path. It cannot be run as another user instead."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from .. import portable
from ..formatting import shell_quote


def advise_service_access(path: Path, *, through_group: bool = False) -> str:
    """Return the step that lets this process's user use `path`, which it was denied.

    With `through_group`, the file keeps its owner, because the service must not change it.
    """
    user = _get_user_name()
    absolute = path.absolute()
    visible = _find_visible_part(absolute)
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


def advise_handover(path: Path, lock_name: str) -> str | None:
    """Return the command that gives this user root's files in its data directory, if `path` is one.

    An interrupted `sudo heroctl` can leave several of them, so the command covers the whole
    directory, which is recognized by its file `lock_name`.
    """
    if portable.IS_WINDOWS or os.geteuid() == 0:
        return None
    with suppress(OSError):
        denied = _find_visible_part(path.absolute())
        if denied.lstat().st_uid != 0:
            return None
        for directory in denied.parents:
            if directory.stat().st_uid == os.geteuid() and (directory / lock_name).is_file():
                user = shell_quote(_get_user_name())
                return f"run: sudo chown -R {user} {shell_quote(directory.resolve())}"
    return None


def _find_visible_part(path: Path) -> Path:
    """Return the absolute `path`, or the closest of its parents that this user can see."""
    return next(each for each in (path, *path.parents) if os.path.lexists(each))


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
