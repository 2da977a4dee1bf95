"""The retry and failover policy of a request. It does no I/O, and takes the time as an argument.

A request has one overall deadline. Each attempt has its own short timeout, so a node that hangs
costs only a second. After a timeout, the next attempt waits twice as long; otherwise a request
could never succeed where every connection or response takes more than a second. An attempt that
timed out stays open in the meantime; see aio/hedging.py.
"""

from __future__ import annotations

import math
import random
from collections.abc import Collection, Iterable, Sequence
from copy import copy
from typing import Final, NoReturn

from ..base.addresses import API_PORT
from ..base.recorded_phrases import REQUEST_ID_LABEL
from ..errors import (
    CommandRejected,
    Compacted,
    HeroctlError,
    NodeFault,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    Unreachable,
)
from .dialing import LookupPending, NodeAddress
from .response_parser import MalformedResponse
from .wire import ClientRequest, ConnectFailed, ForeignResponse, ResponseLost

REQUEST_TIMEOUT_S: Final = 15.0
FIRST_BYTE_TIMEOUT_S: Final = 1.0
# After this time without a byte, another connection is tried. An event stream is never silent for
# more than two seconds, and a node without a leader says so within five.
SILENCE_S: Final = 6.0
# How long an interactive user waits for the last remaining node.
LAST_NODE_CONNECT_TIMEOUT_S: Final = 5.0
# Repeating a long response is expensive, so it may pause longer than a first byte may take.
_BODY_PAUSE_FACTOR: Final = 3
_RENEWING_ATTEMPTS: Final = 3  # Without a limit, a list that always breaks would never end.
_BALANCED_ATTEMPTS: Final = 8  # A sole address may be a load balancer in front of several nodes.
_COOLDOWN_S: Final = 1.0
_INCONCLUSIVE_ERRORS: Final = (Compacted, NodeFault, NotApplied, OutcomeUnknown, Unreachable)
_DISCONNECT_ERRORS: Final = (MalformedResponse, ConnectionError)
_UNREACHABLE_HINT: Final = 'check that a node runs there, or set other addresses: HEROCTL_ADDR, Client("https://HOST:7100")'
_CHECK_OUTCOME_HINT: Final = "check whether it took effect before you repeat it"
_SUBMIT_LESS_HINT: Final = "submit fewer writes at a time"
_PAUSE_MIN_S: Final = 0.05
_PAUSE_MAX_S: Final = 1.0


class ResponseOverdue(ResponseLost):
    """Nothing arrived in time, but the connection is open and the response may still follow."""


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
        for node in candidates:
            if self.avoid_until_s[node] <= now_s:
                return node
        return candidates[0]


class RetryState:
    """The retry state of one request.

    Call `next_node` before each attempt, and one of the `handle_*` methods after a failure. They
    return the delay until the next attempt, or raise the final error.

    Without `is_patient`, which suits interactive use, a node that has failed is not tried again.
    """

    # Only the requests of watches set these.
    lagging_nodes: Collection[NodeAddress] = ()  # They accept a cursor, but have no later changes.
    _compacted_errors: tuple[Compacted, ...] = ()

    def __init__(
        self,
        call: ClientRequest,
        nodes: NodeSelector,
        until_s: float,
        *,
        is_patient: bool = True,
        overload_retries: int = 0,
        renewal_s: float = 0.0,
    ) -> None:
        """Start a request. Without `is_patient`, a 429 is retried `overload_retries` times.

        Each part of a list that arrives leaves the request at least `renewal_s`.
        """
        self._renewal_s = renewal_s
        self._started_lists = 0
        self._overload_retries = overload_retries
        self._call = call
        self._nodes = nodes
        self.until_s = until_s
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
        self._has_redialed = False  # Whether a silent node was given a second connection.
        self._slow_node: NodeAddress | None = None  # Its dial was cut short for another node.
        self._token: str | None = None  # The token of the last attempt at a write.
        self.members: Sequence[RetryState] = ()  # The states of the writes, if this is a batch.

    @staticmethod
    def for_batch(call: ClientRequest, members: Sequence[RetryState]) -> RetryState:
        """Return the state of a batch, which continues from that of its first write."""
        tries = copy(members[0])
        tries._call = call
        tries.members = members
        tries._unreachable = tries._unreachable.copy()
        tries._excluded = tries._excluded.copy()
        return tries

    def limit_first_attempt(self, timeout_s: float) -> None:
        """Shorten the first attempt, so that a request with little time can try several nodes."""
        self._attempt_timeout_s = min(self._attempt_timeout_s, timeout_s)

    def use_token(self, token: str | None) -> None:
        """Record the token with which a write is about to be sent.

        Raises:
            Denied: An attempt with another token may have been applied. Request ids are per caller,
                so this attempt could apply the write again.
        """
        for write in self.members or (self,):
            if write.may_be_done and write._token not in (None, token):
                raise CommandRejected("denied", "the token was replaced during the request")
            write._token = token

    def prefer(self, node: NodeAddress) -> None:
        """Make the node that ended this request the first choice for the next one."""
        self._nodes.prefer(node)

    def next_node(self, now_s: float) -> NodeAddress:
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
        left = self._nodes.order
        if self._excluded:
            left = [node for node in left if node not in self._excluded]
        if self.may_be_done and self._node is not None:
            left = [node for node in left if node.is_local == self._node.is_local]
        return left

    @property
    def last_rejection(self) -> HeroctlError | None:
        """The last error response after which the request was to be tried again."""
        return None if self._last_rejection is None else self._last_rejection[1]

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

    def lookup_timeout_s(self, now_s: float) -> float:
        """Return how long an attempt waits for the lookup of a host name."""
        return min(self.remaining_s(now_s), FIRST_BYTE_TIMEOUT_S)

    def first_byte_timeout_s(self, now_s: float, *, is_reused: bool = False) -> float:
        """Return the timeout for the first byte of the response, on a new or reused connection."""
        if self._can_move:
            return min(self.remaining_s(now_s), self._attempt_timeout_s)
        return min(self.remaining_s(now_s), self._redial_timeout_s if is_reused else math.inf)

    def record_list_progress(self, now_s: float, *, is_start: bool) -> None:
        self._started_lists += is_start
        if self._renewal_s and self._started_lists <= _RENEWING_ATTEMPTS:
            self.until_s = now_s + self._renewal_s

    @property
    def body_pause_s(self) -> float:
        """How long a response that has started may pause before another attempt is made."""
        if self._can_move:
            return _BODY_PAUSE_FACTOR * self._attempt_timeout_s
        return self._redial_timeout_s

    @property
    def _redial_timeout_s(self) -> float:
        """How long a connection to the only node may be silent before a second one is tried."""
        # Only a network loses connections silently. If a second one is silent, the node is slow.
        may_redial = not (self._has_redialed or self._node is None or self._node.is_local)
        return SILENCE_S if self.may_hedge and may_redial else math.inf

    @property
    def may_hedge(self) -> bool:
        """Whether the request may be sent again while an attempt is still open."""
        # Other node-bound requests may be slow and expensive, such as the listing of a bucket.
        is_status = self._call.target.partition("?")[0] == "/v1/status"
        return self._call.may_repeat and (is_status or not self._call.is_bound)

    @property
    def _can_move(self) -> bool:
        return self.may_hedge and not self._call.is_bound and len(self._candidate_nodes) > 1

    def is_late_error_final(self, error: Exception, *, is_alone: bool) -> bool:
        """Return whether the failure of an overdue attempt ends the request.

        A node's rejection does, unless another attempt at a write was sent, which could succeed.
        """
        if not isinstance(error, HeroctlError) or isinstance(error, _INCONCLUSIVE_ERRORS):
            return False
        return error.http_status != 401 and (is_alone or self._call.request_id is None)

    def late_response_wait_s(self, error: HeroctlError, now_s: float) -> float:
        """Return how long overdue attempts may still respond before the final error is raised."""
        if not isinstance(error, _INCONCLUSIVE_ERRORS):
            return 0.0
        if self._is_patient or self._has_redialed:
            return self.remaining_s(now_s)
        # An interactive user waits for a slow node only if no other one has responded.
        return 0.0 if self._last_rejection else min(self.remaining_s(now_s), SILENCE_S)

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
        is_informed = self._last_rejection is not None and not self._is_patient
        if isinstance(error.__cause__, LookupPending) and not is_informed:
            self.check_deadline(now_s)
            return 0.0
        if isinstance(error.__cause__, TimeoutError) and not self._is_patient:
            self._slow_node = node if len(self._candidate_nodes) > 1 else None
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
        redials = isinstance(error, ResponseOverdue) and self.may_hedge and not self._can_move
        self._unreachable[node] = unreachable
        self.may_be_done |= self._call.request_id is not None
        if not self._call.may_repeat:
            self._raise_final_error()
        if error.is_old:  # The node may be healthy and have closed an idle connection.
            return 0.0
        if redials and not self._has_redialed and self.remaining_s(now_s):
            self._has_redialed = True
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
        if isinstance(error, Compacted):
            return self._handle_compacted(node, error, now_s)
        is_unknown = isinstance(error, OutcomeUnknown) and self._call.request_id is not None
        # A caller that has lost its permission cannot learn the outcome of its earlier attempt.
        is_unknown |= self.may_be_done and error.reason == "denied"
        # These errors promise that nothing was written, which holds only for this attempt.
        is_unknown |= self.may_be_done and isinstance(error, NotApplied | Unreachable)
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

    def _handle_compacted(self, node: NodeAddress, error: Compacted, now_s: float) -> float:
        """Try the other nodes for a few seconds, because each has its own history of changes."""
        self._compacted_errors += (error,)
        self.until_s = min(self.until_s, now_s + SILENCE_S)
        self._excluded.update(self.lagging_nodes)
        may_be_balanced = len(self._nodes.order) == 1 and not node.is_local
        if not may_be_balanced or len(self._compacted_errors) == _BALANCED_ATTEMPTS:
            self._excluded.add(node)
        return self._schedule_retry(now_s)

    def _extend_attempt_timeout(self, error: ResponseLost | ConnectFailed) -> None:
        """Double the attempt timeout after a timeout. Other failures say nothing about latency."""
        if isinstance(error.__cause__, TimeoutError):
            self._attempt_timeout_s *= 2

    def _next_backoff_s(self) -> float:
        pause_s = random.uniform(_PAUSE_MIN_S, self._pause_s)
        self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)
        return pause_s

    def _schedule_retry(self, now_s: float, pause_s: float | None = None) -> float:
        if self._slow_node and not (self._candidate_nodes or self._last_rejection):
            self._excluded.discard(self._slow_node)  # It now gets the time of the last node.
            self._slow_node = None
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
        if self._unreachable or self._last_rejection or self._compacted_errors:
            self._raise_final_error()
        raise NotApplied("the request timed out before it was sent", hint=_SUBMIT_LESS_HINT)

    def _raise_final_error(self) -> NoReturn:
        if self._compacted_errors:
            raise self._compacted_errors[0]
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
        message = error.message.removesuffix(f"{REQUEST_ID_LABEL}{request_id.hex()}")
        if isinstance(error, OutcomeUnknown):
            hints = [error.hint]
        else:
            hints = [
                OutcomeUnknown.default_hint if self._call.may_repeat else _CHECK_OUTCOME_HINT,
                error.hint,
            ]
        return OutcomeUnknown(
            f"{message}{REQUEST_ID_LABEL}{request_id.hex()}",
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
