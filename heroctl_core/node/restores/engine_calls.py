"""Call the Raft engine from another thread, and wait for it with a timeout."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from ...errors import Busy, OutcomeUnknown
from ...limits import TRANSFER_TIMEOUT_S

if TYPE_CHECKING:
    from ...raft.runtime import Runtime

T = TypeVar("T")

_ENGINE_TIMEOUT_S: Final = 30.0


def call_on_engine(runtime: Runtime, function: Callable[[], T]) -> T:
    """Run `function` on the engine thread and return its result.

    Raises:
        Busy: The function did not start in time and was canceled.
        OutcomeUnknown: The function started but did not finish in time.
    """
    future = runtime.call(function)
    try:
        return future.result(_ENGINE_TIMEOUT_S)
    except TimeoutError as error:
        if future.cancel():
            raise Busy(
                f"the Raft engine did not start the operation within {_ENGINE_TIMEOUT_S:g} s: "
                "nothing was changed",
                hint="check the node's log and disk, then try again",
            ) from error
        raise _build_engine_timeout_error(_ENGINE_TIMEOUT_S) from error


def freeze_node(runtime: Runtime, check: Callable[[], None]) -> None:
    """Stop the node's Raft activity, or raise if it has a quorum or `check` raises.

    `check` runs on the engine thread. If the call times out after it has started, the node may
    still freeze when the caller has already given up. An unfreeze is then queued after the call, so
    that the node does not stay frozen.
    """

    def freeze() -> None:
        check()
        runtime.freeze("forced bootstrap")

    try:
        call_on_engine(runtime, freeze)
    except OutcomeUnknown:
        runtime.call(runtime.thaw)
        raise


def unfreeze_node(runtime: Runtime) -> None:
    """Restart the node's Raft activity. This can be slow, because it loads the whole state.

    A timeout does not cancel the call, or the node would stay frozen.
    """
    try:
        runtime.call(runtime.thaw).result(TRANSFER_TIMEOUT_S)
    except TimeoutError as error:
        raise _build_engine_timeout_error(TRANSFER_TIMEOUT_S) from error


def _build_engine_timeout_error(timeout_s: float) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"the Raft engine has not finished the operation after {timeout_s:g} s",
        hint="check the node's log and disk; heroctl status shows the outcome",
    )
