"""Run an extension's `apply` function once, and record what it read and what it returned."""

from __future__ import annotations

import operator
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from .. import limits
from ..base.quoting import escape_surrogates
from ..state.commands import CallExtension, CommitEffects
from ..state.effects import digest_row
from ..state.extension_rules import check_changes, convert_refusal
from ..state.extensions import CallStamp, Extension, Refusal, run_extension
from ..state.rows import RuleViolation
from ..state.table_view import TableView
from ..state.tables import Table

T = TypeVar("T")

_READ_KEYS: Final = 256  # A call that reads more depends on the whole table instead.
_RESERVED_FRAMES: Final = 50  # More than the engine has on its stack when it applies a command.


class _RecordingView(TableView):
    """The rows that `apply` receives. Any use other than `get` depends on the whole table."""

    def __init__(self, rows: TableView) -> None:
        vars(self).update(_rows=rows, _reads={}, _is_scanned=False)

    def get(self, key: str) -> bytes | None:
        row: bytes | None = self._rows.get(key)
        name = key.encode()  # The key may be of a subclass of str, which a command cannot hold.
        self._reads[name.decode()] = row
        if len(name) > limits.NAME_BYTES or len(self._reads) > _READ_KEYS:
            vars(self)["_is_scanned"] = True
        return row

    def __getattr__(self, name: str) -> Any:
        """Return a field of the view. Python calls this because the inherited slots are empty."""
        vars(self)["_is_scanned"] |= name != "kind"
        return getattr(self._rows, name)


class _RecordingStamp(CallStamp):
    """The stamp that `apply` receives. Its `__dict__` holds the names of the fields in use."""

    def __getattribute__(self, name: str) -> Any:
        if name in ("revision", "time_ms"):
            vars(self)[name] = True
        return super().__getattribute__(name)


@dataclass(frozen=True, slots=True)
class CallRun:
    """One run of `apply`.

    Attributes:
        effects: The command that commits it, without the fields that order calls.
        fingerprint: The table's fingerprint, which can stand in for the rows that were read.
        has_read_revision: Whether the run used `stamp.revision`, which was only a guess.
        has_reply: Whether `apply` returned a Reply.
        failure: The exception that `apply` raised.
    """

    effects: CommitEffects
    fingerprint: bytes
    has_read_revision: bool
    has_reply: bool
    failure: BaseException | None


def run_call(
    extension: Extension, call: CallExtension, table: Table, stamp: CallStamp, *, is_old: bool
) -> CallRun:
    """Run a call against `table`, which is not changed. For `is_old`, see `run_extension`.

    Every node stores the refusal of a call, unencrypted. It therefore names only the class of an
    exception, whose message may quote a secret.
    """
    rows = _RecordingView(table.current_rows())
    recording = _RecordingStamp(stamp.revision, stamp.time_ms, stamp.version)
    changes: list[list[Any]] = []
    refusal = result = failure = None
    has_reply = False
    try:
        returned, reply = _call_with_deeper_stack(
            _RESERVED_FRAMES,
            lambda: run_extension(extension, rows, call.payload, recording, is_old=is_old),
        )
        has_reply = reply is not None
        if isinstance(returned, Refusal):
            raise convert_refusal(returned)
        check_changes(call.name, returned)
        result = _check_result(call.name, reply and reply.result)
        changes = [[key, row] for key, row in returned.items()]
    except RuleViolation as violation:
        refusal = [
            violation.reason,
            escape_surrogates(violation.message[: 2 * limits.MESSAGE_BYTES]),
        ]
    except BaseException as error:  # noqa: BLE001 – user code; the caller receives the error
        failure, refusal = error, ["invalid", describe_failure(call.name, type(error).__name__)]
    fingerprint, used = table.fingerprint.to_bytes(32), vars(recording)
    reads = {} if rows._is_scanned else rows._reads
    effects = CommitEffects(
        name=call.name,
        version=extension.version,
        changes=changes,
        refusal=refusal,
        result=result,
        reads=[[key, digest_row(row)] for key, row in reads.items()],
        fingerprint=fingerprint if rows._is_scanned else None,
        time_ms=stamp.time_ms if "time_ms" in used else 0,
        after=None,
        origin=b"",
        turn_ms=0,
    )
    return CallRun(effects, fingerprint, "revision" in used, has_reply, failure)


def describe_failure(name: str, cause: str) -> str:
    """Return the message for a call whose `apply` raised an exception."""
    return f"extension {name} cannot apply this payload: {cause}"


def _check_result(name: str, result: object) -> bytes | None:
    if result is None:
        return None
    if type(result) is not bytes:
        raise RuleViolation("invalid", f"extension {name} returned a result that is not bytes")
    if len(result) > limits.RESULT_BYTES:
        raise RuleViolation(
            "too_large",
            f"extension {name} returned a result of {len(result)} bytes, "
            f"the limit is {limits.RESULT_BYTES}",
        )
    return result


def _call_with_deeper_stack(frames: int, function: Callable[[], T]) -> T:
    """Call `function` with `frames` more levels of the stack in use.

    A deeply nested payload that barely fits this stack would otherwise raise RecursionError on the
    engine's thread, if the call has to run there. Each level goes through a C function, because
    Python 3.12 and 3.13 count C recursion separately.
    """
    deeper: Callable[..., T] = _call_with_deeper_stack
    return operator.call(deeper, frames - 1, function) if frames else function()
