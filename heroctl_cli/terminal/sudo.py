"""Suggest repeating a command with sudo if it was denied access to a local file."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.redaction import redact
from heroctl_core.errors import HeroctlError

_KEPT_PREFIXES: Final = ("HEROCTL_", "AWS_")


def suggest_sudo(error: HeroctlError, arguments: Sequence[str]) -> None:
    """Put the command line with sudo into the hint of `error`, if root would not get that error."""
    if not hasattr(os, "geteuid") or os.geteuid() == 0 or not _is_permission_error(error):
        return
    # Root has other contexts.
    if "HEROCTL_CONTEXT" in os.environ or any(word.startswith("--context") for word in arguments):
        return
    words = ["sudo"]
    # Without these variables, the command could act on another node.
    if names := sorted(name for name in os.environ if name.startswith(_KEPT_PREFIXES)):
        words.append(f"--preserve-env={','.join(names)}")
    words += ["heroctl", *arguments]
    command = " ".join(shell_quote(redact(word)) for word in words)
    error.hint = f"this user has no access to that path; run the command as root: {command}"


def _is_permission_error(error: BaseException | None) -> bool:
    """Check whether the system denied this process, as opposed to a node or a bucket."""
    while error is not None:
        if isinstance(error, PermissionError):
            return True
        error = error.__cause__
    return False
