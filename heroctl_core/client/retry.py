"""The retry and failover policy of a request. It does no I/O, and takes the time as an argument.

A request has one overall deadline. Each attempt has its own short timeout, so a node that hangs
costs only a second. After a timeout, the next attempt waits twice as long; otherwise a request
could never succeed where every connection or response takes more than a second.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from typing import Final, NoReturn

from ..base.addresses import API_PORT
from ..errors import HeroctlError, NodeFault, NotApplied, OutcomeUnknown, Overloaded, Unreachable
from .dialing import NodeAddress
from .response_parser import MalformedResponse
from .wire import ClientRequest, ConnectFailed, ForeignResponse, ResponseLost

REQUEST_TIMEOUT_S: Final = 15.0
FIRST_BYTE_TIMEOUT_S: Final = 1.0
# How long an interactive user waits for the last remaining node.
LAST_NODE_CONNECT_TIMEOUT_S: Final = 5.0
_COOLDOWN_S: Final = 1.0
_DISCONNECT_ERRORS: Final = (MalformedResponse, ConnectionError)
_UNREACHABLE_HINT: Final = 'check that a node runs there, or set other addresses: HEROCTL_ADDR, Client("https://HOST:7100")'
_CHECK_OUTCOME_HINT: Final = "check whether it took effect before you repeat it"
_SUBMIT_LESS_HINT: Final = "submit fewer writes at a time"
_PAUSE_MIN_S: Final = 0.05
_PAUSE_MAX_S: Final = 1.0


class NodeSelector:
    """The nodes of a cluster in order of preference. Thread-safe.

    The order is random, to spread the clients. A client uses its first node until that one fails.
    """

    def __init__(self, targets: Iterable[NodeAddress], *, is_shuffled: bool = True) -> None:
        self.order = list(dict.fromkeys(targets))
        if is_shuffled:
            random.shuffle(self.order)
        self.avoid_until_s = dict.fromkeys(self.order, 0.0)

    def mark_failed(self, node: NodeAddress, now_s: float) -> None:
        """Avoid a failed node for about a second, if there are others, and move it to the end."""
        self.avoid_until_s[node] = now_s + _COOLDOWN_S * random.uniform(0.8, 1.2)
        first, *others = self.order
        if first == node:
            self.order = [*others, node]

    def prefer(self, node: NodeAddress) -> None:
        """Make `node` the first choice for the next request."""
        self.avoid_until_s[node] = 0.0
        self.order = [node, *(other for other in self.order if other != node)]

    def has_available_node(self, now_s: float, candidates: Iterable[NodeAddress]) -> bool:
        """Return whether any of the `candidates` has not failed recently."""
        return any(self.avoid_until_s[node] <= now_s for node in candidates)

    def choose(self, now_s: float, candidates: Sequence[NodeAddress] | None = None) -> NodeAddress:
        """Return the first candidate that has not failed recently, or else the first of all."""
        candidates = candidates or self.order
        available = (node for node in candidates if self.avoid_until_s[node] <= now_s)
        return next(available, candidates[0])


class RetryState:
    """The retry state of one request.

    Call `next_node` before each attempt, and one of the `handle_*` methods after a failure. They
    return the delay until the next attempt, or raise the final error.

    Without `is_patient`, which suits interactive use, each node is tried only once.
    """

    def __init__(
        self,
        call: ClientRequest,
        nodes: NodeSelector,
        until_s: float,
        *,
        is_patient: bool = True,
        overload_retries: int = 0,
    ) -> None:
        """Start a request. Without `is_patient`, a 429 is retried `overload_retries` times."""
        self._overload_retries = overload_retries
        self._call, self._nodes, self.until_s = call, nodes, until_s
        self._is_patient = is_patient
        self._attempt_timeout_s = FIRST_BYTE_TIMEOUT_S
        self._pause_s = 2 * _PAUSE_MIN_S
        self._node: NodeAddress | None = None  # The node of the last attempt.
        self.may_be_done = False  # Whether a write's response was lost.
        self._last_rejection: tuple[NodeAddress, HeroctlError] | None = (
            None  # The last error response.
        )
        self._unreachable: dict[NodeAddress, Unreachable] = {}
        self._excluded: set[NodeAddress] = set()  # These nodes are not tried again.

    def next_node(self, now_s: float) -> NodeAddress:
        """Return the node for the next attempt."""
        if self._node is None or not self._call.is_bound:
            self._node = self._nodes.choose(now_s, self._candidate_nodes)
        return self._node

    @property
    def _candidate_nodes(self) -> list[NodeAddress]:
        """The nodes to which this request may still be sent.

        A write whose outcome is unknown is not moved between a unix socket and TCP. The server
        would see a different caller and, because it deduplicates per caller, could apply the write
        twice.
        """
        left = [node for node in self._nodes.order if node not in self._excluded]
        if self.may_be_done and self._node is not None:
            left = [node for node in left if node.is_local == self._node.is_local]
        return left

    def remaining_s(self, now_s: float) -> float:
        """Return the seconds until the request's deadline."""
        return max(0.0, self.until_s - now_s)

    def connect_timeout_s(self, now_s: float) -> float:
        """Return the timeout for connecting, including the TLS handshake."""
        is_last = not self._is_patient and len(self._candidate_nodes) == 1
        return min(
            self.remaining_s(now_s),
            LAST_NODE_CONNECT_TIMEOUT_S if is_last else self._attempt_timeout_s,
        )

    def first_byte_timeout_s(self, now_s: float) -> float:
        """Return the timeout for the first byte of the response."""
        can_move = (
            self._call.may_repeat and not self._call.is_bound and len(self._candidate_nodes) > 1
        )
        return min(
            self.remaining_s(now_s),
            self._attempt_timeout_s if can_move else self.remaining_s(now_s),
        )

    def handle_failure(
        self, node: NodeAddress, error: ConnectFailed | ResponseLost | HeroctlError, now_s: float
    ) -> float:
        """Handle any failure of an attempt, and return the delay until the next attempt."""
        if isinstance(error, ConnectFailed):
            return self.handle_connect_failure(node, error, now_s)
        if isinstance(error, ResponseLost):
            return self.handle_lost_response(node, error, now_s)
        return self.handle_error_response(node, error, now_s)

    def handle_connect_failure(
        self, node: NodeAddress, error: ConnectFailed, now_s: float
    ) -> float:
        """Handle a failure to connect, and return the delay until the next attempt."""
        self._node = None if not self.may_be_done else self._node
        self._unreachable[node] = error.why
        self._nodes.mark_failed(node, now_s)
        if self._call.is_bound and self.may_be_done and len(self._nodes.order) > 1:
            self._raise_final_error()  # This request cannot move, but the caller's next one can.
        self._excluded |= {node} if error.is_lasting or not self._is_patient else set()
        self._extend_attempt_timeout(error)
        return self._schedule_retry(now_s)

    def handle_lost_response(self, node: NodeAddress, error: ResponseLost, now_s: float) -> float:
        """Handle a missing or incomplete response, and return the delay until the next attempt."""
        is_lasting = False
        if isinstance(error, ForeignResponse):
            if not error.may_have_reached_node:
                return self._handle_proxy_refusal(node, error, now_s)
            is_lasting = error.is_lasting
        hint = error.hint or build_port_hint(node, error.__cause__)
        unreachable = Unreachable(f"{node.text} did not respond: {error}", hint=hint)
        is_first = node not in self._unreachable and isinstance(error.__cause__, _DISCONNECT_ERRORS)
        retries_same_node = is_first and not self._is_patient  # The node gets one more attempt.
        self._unreachable[node] = unreachable
        self.may_be_done |= self._call.request_id is not None
        if not self._call.may_repeat:
            self._raise_final_error()
        if error.is_old:  # The node may be healthy and have closed an idle connection.
            return 0.0
        if not retries_same_node:
            self._nodes.mark_failed(node, now_s)
            self._excluded |= set() if self._is_patient and not is_lasting else {node}
            if self._call.is_bound:
                self._raise_final_error()
        self._extend_attempt_timeout(error)
        return self._schedule_retry(now_s)

    def _handle_proxy_refusal(
        self, node: NodeAddress, response: ForeignResponse, now_s: float
    ) -> float:
        """Handle a request that a proxy refused: like a failed connection, it had no effect."""
        error = response.to_error(node.text)
        if not isinstance(error, Unreachable):
            raise self._build_outcome_unknown_error(error) if self.may_be_done else error
        return self.handle_connect_failure(
            node, ConnectFailed(error, is_lasting=response.is_lasting), now_s
        )

    def handle_error_response(self, node: NodeAddress, error: HeroctlError, now_s: float) -> float:
        """Handle an error response: return the delay until the next attempt, or raise the error."""
        is_unknown = isinstance(error, OutcomeUnknown) and self._call.request_id is not None
        # A caller that has lost its permission cannot learn the outcome of its earlier attempt.
        is_unknown |= self.may_be_done and error.reason == "denied"
        self.may_be_done |= is_unknown
        is_transient = isinstance(error, NotApplied) or (
            isinstance(error, NodeFault | OutcomeUnknown) and self._call.may_repeat
        )
        has_quorum = isinstance(error, Overloaded)
        if not is_transient or (self._call.is_bound and not has_quorum):
            raise self._build_outcome_unknown_error(error) if is_unknown else error
        self._last_rejection = node, error
        # The random part keeps clients that were refused together from returning together.
        pause_s = getattr(error, "retry_after_s", 0) + self._next_backoff_s()
        if has_quorum and not self._is_patient:
            self._overload_retries -= 1
            if self._overload_retries < 0 or pause_s >= self.remaining_s(now_s):
                raise self._build_outcome_unknown_error(error) if self.may_be_done else error
            return pause_s
        if not has_quorum:
            self._nodes.mark_failed(node, now_s)
            self._excluded |= set() if self._is_patient else {node}
        return self._schedule_retry(now_s, pause_s)

    def _extend_attempt_timeout(self, error: ResponseLost | ConnectFailed) -> None:
        """Double the attempt timeout after a timeout. Other failures say nothing about latency."""
        if isinstance(error.__cause__, TimeoutError):
            self._attempt_timeout_s *= 2

    def _next_backoff_s(self) -> float:
        pause_s = random.uniform(_PAUSE_MIN_S, self._pause_s)
        self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)
        return pause_s

    def _schedule_retry(self, now_s: float, pause_s: float | None = None) -> float:
        if not self._candidate_nodes:
            self._raise_final_error()
        if not self._is_patient:
            return 0.0
        if pause_s is None:
            pause_s = (
                0.0
                if self._nodes.has_available_node(now_s, self._candidate_nodes)
                else self._next_backoff_s()
            )
        if pause_s >= self.remaining_s(now_s):
            self._raise_final_error()
        return pause_s

    def check_deadline(self, now_s: float) -> None:
        """Raise the final error if the time ran out while the request waited for an attempt."""
        if now_s < self.until_s:
            return
        if self._unreachable or self._last_rejection:
            self._raise_final_error()
        raise NotApplied("the request timed out before it was sent", hint=_SUBMIT_LESS_HINT)

    def _raise_final_error(self) -> NoReturn:
        failures = list(self._unreachable.values())
        if self._last_rejection is None:
            hint = failures[0].hint or (_UNREACHABLE_HINT if self._is_patient else None)
            error: HeroctlError = Unreachable("; ".join(map(str, failures)), hint=hint)
        else:
            node, error = self._last_rejection
            self._nodes.prefer(node)  # It is reachable, so it can serve a stale read.
        raise (
            self._build_outcome_unknown_error(failures[0] if failures else error)
            if self.may_be_done
            else error
        )

    def _build_outcome_unknown_error(self, error: HeroctlError) -> OutcomeUnknown:
        request_id = self._call.request_id
        assert request_id is not None
        message = error.message.removesuffix(f", request id {request_id.hex()}")
        if isinstance(error, OutcomeUnknown):
            hints = [error.hint]
        else:
            hints = [
                OutcomeUnknown.default_hint if self._call.may_repeat else _CHECK_OUTCOME_HINT,
                error.hint,
            ]
        return OutcomeUnknown(
            f"{message}, request id {request_id.hex()}",
            hint="; ".join(filter(None, hints)),
            request_id=request_id,
        )


def build_port_hint(node: NodeAddress, cause: BaseException | None) -> str | None:
    """Return a hint about a wrong port or scheme if the peer closed without speaking HTTP."""
    if node.is_local:
        return None
    question = f"is this the Raft port? The API listens on api.listen ({API_PORT})"
    if hasattr(cause, "library"):  # An OpenSSL error: the peer demands a client certificate.
        return question
    hung_up = isinstance(cause, _DISCONNECT_ERRORS) and not node.has_tls
    with_tls = node.with_scheme("https://")
    return f"{question}; if the node has TLS enabled, use {with_tls}" if hung_up else None
