"""All HeroCtl exceptions, with their exit codes and HTTP statuses.

The class of an error tells the caller what to do next:

    HeroctlError            base class; .hint suggests the next step to the operator
    ├─ ConfigError          fix the input
    ├─ UsageError           fix the command line
    ├─ CommandRejected      do not retry: NotFound, Conflict (LockHeld), Denied, Invalid, TooLarge
    ├─ NotApplied           safe to retry: NoLeader, Overloaded, ReadOnly
    ├─ OutcomeUnknown       retry only with the same request id
    ├─ NodeFault            this node stopped itself: StateDefect, LogFault, LogFull, FileLost
    ├─ ArchiveError         NotAnArchive, UnsupportedVersion, Truncated, Damaged, WrongKey, NoKey
    ├─ StorageError         ObjectMissing, StorageDenied (PermissionMissing), StorageUnavailable,
    │                       PartialCopy
    ├─ ChannelError         an alert was not delivered and will be sent again
    ├─ RecoveryError        a safety check refused a restore; DrillFailed, DrillNoVerdict
    ├─ LockLost             stop the work that the lock protects
    ├─ WatchEnded           reopen the watch: Compacted, EpochChanged, RightsChanged, SlowConsumer
    ├─ FileFault            a read or write failed; the message names the file
    └─ Unreachable, Busy    no node responded; another process holds the lock

The API's problem documents and the tables in the manual are derived from these classes, so a code
is never assigned twice or reused.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final, Literal, Self

from . import limits
from .base.quoting import shorten
from .base.recorded_phrases import describes_bug_in_apply, strip_location
from .base.redaction import redact, redact_excerpt

REJECT_REASONS: Final = {
    # reason: (exit code, HTTP status)
    "not_found": (6, 404),
    "conflict": (14, 409),
    "denied": (5, 403),
    "invalid": (2, 422),
    "too_large": (2, 413),
    "request_expired": (14, 409),
}
# The failures of a bucket on which a caller in the same process bases a decision or its advice.
_BucketFault = Literal[
    "no_bucket",
    "no_key",
    "wrong_key",
    "expired_key",
    "mfa",
    "unknown_ca",
    "denied_read",
    "unmounted",
]


class HeroctlError(Exception):
    """The base class of all HeroCtl errors.

    Attributes:
        message: The description of the error, which `str()` also returns.
        hint: The suggested next step for the operator, or None.
        reason: A stable, machine-readable error code.
        exit_code: The exit code of the command line for this error.
        http_status: The HTTP status of the API for this error.
    """

    reason: str = "error"
    exit_code: int = 1
    http_status: int = 500
    default_hint: ClassVar[str | None] = None
    _unknown_route: str | None = None  # The method and path, if the node has no such route.
    _fault: _BucketFault | None = None
    _hint_suffix = ""  # The end of the hint, if it offers more than the remedy for `_fault`.

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        self.message = redact(message)
        super().__init__(self.message)
        self.hint = hint if hint is not None else self.default_hint

    @property
    def hint(self) -> str | None:
        """The suggested next step for the operator. Tracebacks show it below the message."""
        return self._hint

    @hint.setter
    def hint(self, hint: str | None) -> None:
        self._hint = hint and redact(hint)
        self.__notes__ = [] if hint is None else [f"hint: {self._hint}"]

    def _with_fault(self, fault: _BucketFault | None) -> Self:
        self._fault = fault
        return self

    def _describe_at(self, location: str) -> str:
        """Return the message for a text that already names the backup destination `location`."""
        return strip_location(location, self.message)


class ConfigError(HeroctlError):
    """The configuration is invalid. The message names the file, line and key."""

    reason = "config"
    exit_code = 2
    http_status = 422
    _key = ""  # The dotted path of the key, if the message does not have its line yet.

    @classmethod
    def _for_key(cls, key: str, problem: object) -> Self:
        error = cls(f"{key}: {problem}")
        error._key = key
        return error


class UsageError(HeroctlError):
    """A call or command line is invalid. Nothing was changed."""

    reason = "usage"
    exit_code = 2
    http_status = 400


class CommandRejected(HeroctlError):
    """The command was rejected, as it would be on every node. Do not retry it unchanged.

    Like OSError, the constructor selects the subclass: `CommandRejected("not_found", message)` is
    a NotFound. A subclass needs only the message, as in `NotFound(message)`.
    """

    def __new__(cls, reason: str = "", *_: object, **__: object) -> Self:
        """Create an instance of the subclass for `reason`, if there is one."""
        return super().__new__(_REJECTIONS.get(reason, cls) if cls is CommandRejected else cls)

    def __init__(self, reason: str, message: str | None = None, *, hint: str | None = None) -> None:
        if message is None:
            if self.reason not in REJECT_REASONS:
                raise TypeError(f"{type(self).__name__} needs a reason and a message")
            message = reason  # A subclass knows its reason, so its only argument is the message.
            reason = self.reason
        # The message often quotes part of the input, which can be of any length.
        super().__init__(shorten(redact_excerpt(message), limits.REJECTION_CHARACTERS), hint=hint)
        self.reason = reason
        self.exit_code, self.http_status = REJECT_REASONS[reason]
        if reason == "invalid" and describes_bug_in_apply(message):
            self.http_status = 500  # The fault is the service's, so its monitoring must see it.

    def __reduce__(self) -> tuple[type[CommandRejected], tuple[str, str], dict[str, object]]:
        """Include the reason when pickling; without it, the error would break a process pool."""
        return type(self), (self.reason, self.message), self.__dict__


class NotFound(CommandRejected):
    """The resource, version or route does not exist."""

    reason = "not_found"
    exit_code, http_status = REJECT_REASONS[reason]


class Conflict(CommandRejected):
    """Another write came first, the name is taken, or another row depends on this one."""

    reason = "conflict"
    exit_code, http_status = REJECT_REASONS[reason]


class LockHeld(Conflict):
    """The lock was not acquired in time, because another process holds it or is ahead in line."""


class Denied(CommandRejected):
    """The caller does not have permission, or its token is missing, invalid or expired."""

    reason = "denied"
    exit_code, http_status = REJECT_REASONS[reason]


class Invalid(CommandRejected):
    """An argument or a document is not valid. The message names the field.

    A bug in an extension's `apply` also raises this, with the `http_status` 500.
    """

    reason = "invalid"
    exit_code, http_status = REJECT_REASONS[reason]


class TooLarge(CommandRejected):
    """A size or count exceeds its limit. The message names the limit."""

    reason = "too_large"
    exit_code, http_status = REJECT_REASONS[reason]


_REJECTIONS: Final[dict[str, type[Any]]] = {
    kind.reason: kind for kind in (NotFound, Conflict, Denied, Invalid, TooLarge)
}


class NotApplied(HeroctlError):
    """The write definitely had no effect and is safe to retry.

    Attributes:
        retry_after_s: The minimum number of seconds to wait before retrying.
    """

    reason = "not_applied"
    exit_code = 4
    http_status = 503
    retry_after_s = 0
    _write_message = ""  # If a read barrier failed, the message of a write in the same situation.


class NoLeader(NotApplied):
    """No leader responded in time despite a quorum, or the node is missing the cluster's state."""

    reason = "no_leader"
    default_hint = "an election takes about a second; try again"


class ReadOnly(NotApplied):
    """The node cannot reach a quorum that is able to elect a leader.

    Writes and linearizable reads are unavailable.
    """

    reason = "read_only"
    default_hint = (
        "bring the missing nodes back; only if they are permanently lost and no other node has a "
        "quorum, run: heroctl snapshot save FILE, then "
        "heroctl snapshot restore FILE --force-bootstrap"
    )


class Overloaded(NotApplied):
    """The queue of pending proposals is full."""

    reason = "overloaded"
    http_status = 429
    default_hint = "slow down and retry"
    _is_shed = False  # The node refused the request because its caller has too many waiting.


class OutcomeUnknown(HeroctlError):
    """The write may or may not have been applied.

    Retry only with the same `request_id`, and within ten minutes of the first attempt.

    Attributes:
        request_id: The id of the request, or None if it is not known.
    """

    reason = "outcome_unknown"
    exit_code = 15
    http_status = 504
    default_hint = "retry with the same request id, which prevents it from being applied twice"

    def __init__(
        self, message: str, *, hint: str | None = None, request_id: bytes | None = None
    ) -> None:
        super().__init__(message, hint=hint)
        self.request_id = request_id


class NodeFault(HeroctlError):
    """This node stopped itself because continuing could damage the data."""

    reason = "node_fault"
    default_hint = "check this node's log and disk before you restart it"


class StateDefect(NodeFault):
    """The state machine met an unknown command or a row that it cannot have written."""

    reason = "state_defect"
    default_hint = "upgrade this node: every node must run a release that supports the command"


class LogFault(NodeFault):
    """The Raft log could not be read, written or synced, and is unusable until a restart."""

    reason = "log_fault"


class LogFull(NodeFault):
    """There is no disk space for the Raft log. The call had no effect and can be retried."""

    reason = "log_full"
    http_status = 507
    default_hint = "free up space on the file system of the data directory"


class FileLost(NodeFault):
    """A file that the node needs for its next start is gone, so writes would not be durable."""

    reason = "file_lost"
    default_hint = (
        "save the state before you stop this node: heroctl snapshot save FILE "
        "(docs/how-to/runbooks.md, Files of a running node are gone)"
    )


class ArchiveError(HeroctlError):
    """A backup archive, Raft snapshot or Raft log cannot be used."""

    reason = "archive"
    exit_code = 7
    http_status = 422


class NotAnArchive(ArchiveError):
    """The data is not a HeroCtl snapshot."""

    reason = "not_an_archive"
    default_hint = "check the path: snapshots are created by heroctl snapshot save"


class UnsupportedVersion(ArchiveError):
    """A newer HeroCtl release wrote the file. The message names the required version."""

    reason = "unsupported_version"


class Truncated(ArchiveError):
    """The file ends prematurely."""

    reason = "truncated"
    default_hint = "the file is incomplete: copy it again, or use another copy"


class Damaged(ArchiveError):
    """The content does not match its checksums. The message names the member and chunk."""

    reason = "damaged"
    default_hint = "use another copy of the file"


class WrongKey(ArchiveError):
    """The archive is intact, but none of the configured keys decrypts it."""

    reason = "wrong_key"
    exit_code = 8


class NoKey(ArchiveError):
    """No key was given, or the key file is missing, readable by others or malformed."""

    reason = "no_key"
    exit_code = 8
    default_hint = "provide the cluster's existing key: a new key cannot decrypt existing data"


class StorageError(HeroctlError):
    """A backup destination failed."""

    reason = "storage"
    exit_code = 10
    http_status = 502


class ObjectMissing(StorageError):
    """The object does not exist at the backup destination."""

    reason = "object_missing"
    exit_code = 6
    http_status = 404


class StorageDenied(StorageError):
    """The backup destination rejected the credentials or denied permission."""

    reason = "storage_denied"
    exit_code = 5


class PermissionMissing(StorageDenied):
    """The backup destination does not allow this operation for these credentials.

    The credentials count as write-only by design if the destination also accepts an upload. Any
    other denial, such as an unknown error code, says nothing about what the destination holds.
    """


class StorageUnavailable(StorageError):
    """The backup destination did not respond. The storage layer retries this error."""

    reason = "storage_unavailable"


class PartialCopy(StorageError):
    """Only a part succeeded: a destination is missing the data, or a hook has failed."""

    reason = "partial_copy"


class ChannelError(HeroctlError):
    """A notification channel did not accept an alert.

    Attributes:
        retry_after_s: The number of seconds before the channel accepts another alert.
    """

    reason = "channel"
    http_status = 502
    retry_after_s = 0
    _is_refusal = False  # The service refused this message, and may accept a shorter or other one.


class RecoveryError(HeroctlError):
    """A safety check refused a restore or a forced bootstrap.

    The message names the check, and the hint explains how to proceed.
    """

    reason = "refused"
    exit_code = 9
    http_status = 409


class DrillFailed(RecoveryError):
    """A restore test found that the backup is bad."""

    reason = "drill_failed"
    exit_code = 11


class DrillNoVerdict(RecoveryError):
    """A restore test was inconclusive."""

    reason = "drill_no_verdict"
    exit_code = 12


class Unreachable(HeroctlError):
    """No node responded at the given address."""

    reason = "unreachable"
    exit_code = 3
    http_status = 503


class Busy(HeroctlError):
    """Another process holds the lock."""

    reason = "busy"
    exit_code = 13
    http_status = 423


class LockLost(HeroctlError):
    """This process no longer holds the lock, and another process may have acquired it."""

    reason = "lock_lost"
    exit_code = 16
    http_status = 409
    default_hint = "stop the work that the lock protects, then acquire the lock again"


class WatchEnded(HeroctlError):
    """A watch cannot continue from its position. The state itself is not affected."""

    reason = "watch_ended"
    exit_code = 14
    http_status = 410


class Compacted(WatchEnded):
    """This node no longer has the changes since the watch's cursor."""

    reason = "compacted"
    default_hint = "open a new watch, then list the watched rows: in that order no change is missed"


class EpochChanged(WatchEnded):
    """The state was restored, so earlier revisions and cursors are no longer valid."""

    reason = "epoch_changed"
    default_hint = Compacted.default_hint


class RightsChanged(WatchEnded):
    """The watch's token, or one of its roles or policies, was modified.

    Reopen the watch so that its permissions are checked again.
    """

    reason = "rights_changed"
    default_hint = "resume the watch from the cursor of the last change"


class SlowConsumer(WatchEnded):
    """The watcher read its changes too slowly and was disconnected to avoid delaying others."""

    reason = "slow_consumer"
    default_hint = "resume the watch from the cursor of the last change, and read changes faster"


class FileFault(HeroctlError):
    """A file could not be read or written. The message names the file and the OS error."""

    reason = "file"
    http_status = 507


class Interrupted(HeroctlError):
    """The operator pressed Ctrl-C."""

    reason = "interrupted"
    exit_code = 130
