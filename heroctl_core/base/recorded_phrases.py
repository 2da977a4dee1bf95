"""Phrases that are recorded or sent, and later recognized. No other module matches our own wording.

Records and responses have no code for these cases, so their wording cannot change. The same holds
for the rejections of the state machine: they are replicated, so every release must produce the same
text. To distinguish a new case, add a reason or a field to the response instead.
"""

from __future__ import annotations

import re
from typing import Final

from .deferred import LazyPattern

# Backup records keep only the text of an error, so every release must use these words.
FULL_MESSAGE: Final = "the destination is full"
FULL_HINT: Final = (
    "free up space there, or keep fewer backups: heroctl snapshot prune shows what can be deleted"
)
EMPTY_DIRECTORY: Final = "its directory has none of its snapshots, so its disk may not be mounted"
DECLARATION_HINT: Final = "if the destination is write-only on purpose, set write_only: true for it"
NOTHING_DELETED: Final = "nothing is deleted: "  # It begins the recorded warning of a prune.
UNCONFIRMED: Final = "UNCONFIRMED: "  # It begins the status warning of a restored cluster.
# The status says this while a node checks the declaration that the old machines are destroyed.
SELF_CONFIRMING: Final = "This node confirms itself if it finds no other recovery"
# The warning about a failed check begins with these words.
UNREADABLE_BACKUPS: Final = "the stored backups cannot be read"
# The only harmless reason for having no safety copy. The CLI compares it with the text that a node
# of any release sends, so it must not change.
WAS_EMPTY: Final = "the data directory was empty"
REQUEST_ID_LABEL: Final = ", request id "  # It precedes the id in the error of an unknown outcome.
PREFIX_OPTION: Final = " --prefix "  # The CLI adds --addr before it in the command of a hint.
SERIES_LIMIT: Final = " metric series, the limit is "  # A rejection has a number on each side.
# The records show none of these reasons for missing backups, so they are taken from the status.
BACKUP_OBSTACLES: Final = (
    UNCONFIRMED,
    "PAUSED since the restore: backups",
    "REHEARSAL: ",
    ", and the leader's appl",  # The backup settings differ between the nodes.
    "hidden: needs read permission on operator",
)
OTHER_NODE_STEP: Final = LazyPattern(r"on (\S+), (then: .*)")  # A next step after a restore.
# A scheduler up to release 0.7.0 says only in a machine's description that a version is ready.
READY_VERSION: Final = "{} ready"
UNREACHABLE_MEMBER: Final = "{} is unreachable at {}: "  # The reason follows name and address.
# A machine without data knows no destination, because they are in the shared configuration.
RECOVER_HINT: Final = (
    "to recover a lost cluster from the URL in its kit: heroctl recover URL --key-file KIT"
)
ENDS_WITH_BEFORE_OPTION: Final = LazyPattern(r"(?::|with) --before \d+$")  # A restore's hint.
NO_RECOVERY_POINT: Final = ("unknown", "none")  # The text begins so if there is no figure.
BACKUPS_OFF: Final = "backups are off; "  # In a recovery point's text, it precedes the remedy.
UNREADABLE_RECOVERY_POINT: Final = f"unknown: {UNREADABLE_BACKUPS}"
# This part of a hint is for programs. No command has such an option.
STALE_READ_HINT: Final = 'to read data that may be outdated, pass consistency="stale"'
# Without a quorum, the errors of a read and of a write begin with these, and end with the cause.
READ_REFUSED: Final = "cannot serve a linearizable read: "
WRITE_REFUSED: Final = "the cluster is read-only: "
OLD_KEY_NAME: Final = "backup key"  # The plan of a restore calls the cluster key this.
TOKEN_EXPIRED: Final = "the token has expired"  # noqa: S105 - a decision has no field for this
ALERT_SEPARATOR: Final = ": "  # Separates a problem from its cause, and advice from commands.

_OPERATION: Final = r"operation (\d+): "
_BUG_IN_APPLY: Final = (
    r"extension \S+ (?:cannot apply this payload: |changed row .* but did not return it"
    r"|returned a non-bytes value for |returned a result that is not bytes)"
)
# The leading `.*` is greedy so that a caller cannot move the match by putting the same words into a
# name of its own.
_CONFLICTS: Final = (
    ("ingress", r"ingress .* is taken by ingress (.*)"),
    ("ingress", r"job .* is used by ingress (.*)"),
    ("acl", r"(?:policy|role) .* is used by (?:role|token) (.*)"),
    ("acl", r"token (.*) is the last that can write acl .*"),
    ("lock", r"lock .*: this lease holds (.*?)(?: already)?"),
)


def describes_lack_of_space(error: str) -> bool:
    """Check whether a recorded error, which may be truncated, is that of a full destination."""
    return FULL_MESSAGE in error or FULL_HINT in error


def is_error_of(location: str, error: str) -> bool:
    """Check whether a recorded error is that of the destination or directory `location`."""
    return error.startswith(f"{location}: ")


def strip_location(location: str, error: str) -> str:
    """Remove the destination or resource that a recorded or received error begins with."""
    return error.removeprefix(f"{location}: ")


def strip_stale_read_hint(hint: str) -> str:
    """Remove the advice that only a program's read can follow from the hint of an error."""
    return "; ".join(step for step in hint.split("; ") if step != STALE_READ_HINT)


def describe_as_refused_write(message: str) -> str:
    """Reword the error of a read without a quorum, for a user who asked for a write."""
    return message.replace(READ_REFUSED, WRITE_REFUSED, 1)


def is_unknown_parameter(message: str, name: str) -> bool:
    """Return whether the previous release refused the query parameter `name` as unknown."""
    return f"unknown query parameter {name!r}" in message


def is_unknown_call_action(message: str) -> bool:
    """Return whether the previous release refused a transaction because it has a call."""
    pattern = f"{_OPERATION}action is 'call'; allowed: put, delete, expect"
    return re.fullmatch(pattern, message) is not None


def split_operation_number(message: str) -> tuple[int | None, str]:
    """Split a transaction's rejection into the number of the operation, if any, and the rest."""
    match = re.match(_OPERATION, message)
    return (int(match[1]), message[match.end() :]) if match else (None, message)


def describes_bug_in_apply(message: str) -> bool:
    """Check whether a call was rejected because `apply` raised, or returned a wrong value."""
    return re.match(f"(?:{_OPERATION})?{_BUG_IN_APPLY}", message) is not None


def find_lock_holder(message: str) -> tuple[str, int] | None:
    """Return the lock that a conflict is about, and where its holder or first waiter is named."""
    match = re.match(r"lock (.*?) is (?:held by|reserved for the waiter) ", message)
    return (match[1], match.end()) if match else None


def find_conflicting_names(message: str) -> list[tuple[str, int, int]]:
    """Return the resource type, start and end of each other object's name in a conflict."""
    return [
        (resource, *match.span(2))
        for resource, pattern in _CONFLICTS
        if (match := re.fullmatch(f"(?:{_OPERATION})?{pattern}", message))
    ]
