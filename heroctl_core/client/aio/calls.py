"""Send requests to the nodes of a cluster over pooled connections.

retry.py decides whether and where a request is retried.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final, TypeVar

from ...errors import Compacted, HeroctlError, NodeFault, NotApplied, Unreachable
from ..batches import AttemptFailure, AttemptResult, BatchMember
from ..credentials import ClientCredentials
from ..dialing import NodeAddress, is_permanent_failure
from ..retry import SILENCE_S, NodeSelector, ResponseOverdue, RetryState
from ..wire import Answer, ClientRequest, ConnectFailed, ResponseLost, build_call
from .backend import dial, get_connection_owner, sleep
from .connection import EventStream, HttpConnection
from .hedging import AttemptActions, AttemptOverdue, HedgedRequest
from .pool import MAX_CONNECTIONS, ConnectionPool

T = TypeVar("T")

_CONNECT_ONLY: Final = ClientRequest("GET", "")  # It stands in where only a connection is needed.

_NODE_SEARCH_S: Final = 2.0

IDLE_TIMEOUT_S: Final = 30.0  # A silent event stream is given up after this time.
# Hedged requests hold no slot. Beyond this number, an attempt that times out is closed.
MAX_HEDGED_REQUESTS: Final = 2 * MAX_CONNECTIONS


class ClientTransport:
    """The transport of one client, with retries and failover. Thread-safe and fork-safe."""

    def __init__(
        self,
        targets: Sequence[NodeAddress],
        credentials: ClientCredentials,
        *,
        is_patient: bool = True,
        overload_retries: int = 0,
    ) -> None:
        """Create the transport. See `RetryState` for `is_patient` and `overload_retries`."""
        self.nodes = NodeSelector(targets, is_shuffled=is_patient)
        self._is_patient = is_patient
        self._overload_retries = overload_retries
        self._credentials = credentials
        self._owner: object = None
        self._pools: dict[NodeAddress, ConnectionPool] = {}
        self._hedged: set[RetryState] = set()

    def pin_to_current_node(self) -> ClientTransport:
        """Return a transport that never leaves the node that is in use. The caller closes it."""
        return ClientTransport(
            self.nodes.order[:1],
            self._credentials,
            is_patient=self._is_patient,
            overload_retries=self._overload_retries,
        )

    async def request(self, call: ClientRequest, timeout_s: float) -> Answer:
        """Send a request with retries and failover, and return its response or raise its error."""
        attempt = self._attempt_coalesced if call.is_batchable else self._attempt_request
        tries = self.create_retry_state(call, timeout_s)
        try:
            return await self._run_with_retries(call, tries, attempt)
        except AttemptOverdue as overdue:
            return await self._hedge_request(call, tries, overdue)

    async def resume_request(
        self, call: ClientRequest, tries: RetryState, check: Callable[[], None]
    ) -> Answer:
        """Send a request on its own, continuing with an existing retry state.

        `check` is called before each attempt, and raises to cancel the request.
        """

        async def attempt(call: ClientRequest, node: NodeAddress, tries: RetryState) -> Answer:
            check()
            return await self._attempt_request(call, node, tries)

        try:
            return await self._run_with_retries(call, tries, attempt)
        except AttemptOverdue as overdue:
            return await self._hedge_request(call, tries, overdue, check)

    async def attempt_batch(
        self, writes: Sequence[BatchMember], node: NodeAddress
    ) -> list[AttemptResult]:
        """Make one attempt at the writes of a `Batch`, and return the result of each."""
        return await self._get_pool(node).writes.attempt_batch(self._attempt_writes, writes)

    async def prefer_current_node(self, timeout_s: float) -> None:
        """Switch to a node that has every acknowledged write, if one is found quickly.

        This takes at most a quarter of `timeout_s`. It makes a linearizable read of nothing,
        because a node that has just been cut off still says that it is ready.
        """
        if len(self.nodes.order) == 1:
            return
        call = build_call("POST", "/v1/values", body={})
        search_s = min(_NODE_SEARCH_S, timeout_s / 4)
        tries = RetryState(call, self.nodes, monotonic() + search_s, is_patient=False)
        tries.limit_first_attempt(search_s / 4)
        with suppress(HeroctlError):  # A stream needs no quorum, and reports other errors itself.
            await self.resume_request(call, tries, lambda: None)

    async def open_event_stream(
        self, call: ClientRequest, timeout_s: float, lagging_nodes: Collection[NodeAddress] = ()
    ) -> EventStream:
        """Open an event stream on the first node that accepts it within `timeout_s`.

        Raises:
            Compacted: No reachable node has the changes. The `lagging_nodes` do not count.
        """
        tries = self.create_retry_state(call, timeout_s)
        tries.lagging_nodes = lagging_nodes
        return await self.retry_event_stream(call, tries)

    async def retry_event_stream(self, call: ClientRequest, tries: RetryState) -> EventStream:
        """Open an event stream on the first node that accepts it before `tries` ends."""
        try:
            return await self._run_with_retries(call, tries, self._attempt_event_stream)
        except AttemptOverdue as overdue:
            take_stream = partial(HttpConnection.take_event_stream, call=call)
            return await self._hedge_event_stream(call, tries, overdue, take_stream)

    async def replace_silent_stream(
        self, call: ClientRequest, silent: EventStream, silence: ResponseOverdue
    ) -> EventStream:
        """Return a new stream for `call`, or `silent` if it resumes or breaks first.

        The stream that is not returned is closed.

        Raises:
            ResponseLost: No stream could be opened, and `silent` stayed silent for too long.
            HeroctlError: A node rejected the request.
        """

        def take_stream(connection: HttpConnection) -> EventStream:
            if connection is silent.connection:
                return silent
            try:
                return connection.take_event_stream(call)
            except Compacted as error:  # A node that has just restarted has little history.
                raise ResponseLost(error.message) from error

        tries = RetryState(call, self.nodes, monotonic() + IDLE_TIMEOUT_S - SILENCE_S)
        overdue = AttemptOverdue(silent.connection, silence)
        try:
            return await self._hedge_event_stream(call, tries, overdue, take_stream)
        except (NodeFault, NotApplied, Unreachable) as error:
            raise ResponseLost(str(silence)) from error

    async def open_connection(self, timeout_s: float) -> HttpConnection:
        """Open a dedicated connection to a reachable node. The caller must close it."""
        tries = self.create_retry_state(_CONNECT_ONLY, timeout_s)
        return await self._run_with_retries(_CONNECT_ONLY, tries, self._connect)

    def add_to_pool(self, connection: HttpConnection) -> None:
        """Add a connection to the pool for the next request."""
        self._get_pool(connection.node).idle.append(connection)

    async def close(self) -> None:
        """Close the pooled connections. A later request opens new ones."""
        pools = self._pools
        self._pools = {}
        for pool in pools.values() if self._owner == get_connection_owner() else ():
            pool.close_idle()

    def create_retry_state(self, call: ClientRequest, timeout_s: float) -> RetryState:
        """Return the retry state for a request that starts now."""
        return RetryState(
            call,
            self.nodes,
            monotonic() + timeout_s,
            is_patient=self._is_patient,
            overload_retries=self._overload_retries,
            renewal_s=timeout_s if call.renews_timeout else 0.0,
        )

    async def _run_with_retries(
        self,
        call: ClientRequest,
        tries: RetryState,
        attempt: Callable[[ClientRequest, NodeAddress, RetryState], Awaitable[T]],
    ) -> T:
        """Make attempts until one succeeds, the request fails, or AttemptOverdue is raised."""
        while True:
            node = tries.next_node(monotonic())
            token = self._credentials.token
            try:
                return await attempt(call, node, tries)
            except (ConnectFailed, ResponseLost, HeroctlError) as error:
                pause_s = self._handle_failure(tries, token, node, error)
            if pause_s:
                await sleep(pause_s)

    def _handle_failure(
        self, tries: RetryState, token: str | None, node: NodeAddress, error: AttemptFailure
    ) -> float:
        """Return the delay after a failed attempt that used `token`, or raise the final error."""
        # Request ids are per caller, so retrying with another token could apply a write twice.
        is_unauthorized = isinstance(error, HeroctlError) and error.http_status == 401
        if is_unauthorized and not tries.may_be_done and self._credentials.refresh_token(token):
            return 0.0
        return tries.handle_failure(node, error, monotonic())

    async def _hedge_request(
        self,
        call: ClientRequest,
        tries: RetryState,
        overdue: AttemptOverdue,
        check: Callable[[], None] = lambda: None,
    ) -> Answer:
        async def connect(node: NodeAddress) -> HttpConnection:
            return self._get_pool(node).take(call) or await self._connect(call, node, tries)

        def start(connection: HttpConnection) -> None:
            check()
            connection.start_request(call, tries)

        def finish(connection: HttpConnection) -> Answer:
            return self._get_pool(connection.node).take_answer(call, connection)

        try:
            self._hedged.add(tries)
            return await self._hedge(tries, overdue, AttemptActions(connect, start, finish))
        finally:
            self._hedged.discard(tries)

    async def _hedge_event_stream(
        self,
        call: ClientRequest,
        tries: RetryState,
        overdue: AttemptOverdue,
        take_stream: Callable[[HttpConnection], EventStream],
    ) -> EventStream:
        connect = partial(self._connect, call, tries=tries)
        start = partial(HttpConnection.start_request, call=call, tries=tries, expects_events=True)
        return await self._hedge(tries, overdue, AttemptActions(connect, start, take_stream))

    async def _hedge(
        self, tries: RetryState, overdue: AttemptOverdue, actions: AttemptActions[T]
    ) -> T:
        token = self._credentials.token

        def handle_failure(node: NodeAddress, error: AttemptFailure) -> float:
            nonlocal token
            if isinstance(error, ResponseOverdue):
                self._get_pool(node).close_idle()
            pause_s = self._handle_failure(tries, token, node, error)
            token = self._credentials.token
            return pause_s

        return await HedgedRequest(tries, actions, handle_failure).run(overdue)

    async def _attempt_coalesced(
        self, call: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> Answer:
        return await self._get_pool(node).writes.attempt(self._attempt_writes, call, tries)

    async def _attempt_writes(
        self, call: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> Answer:
        """Send a write or a batch. A batch is hedged whole, as one attempt at each write."""
        try:
            return await self._attempt_request(call, node, tries)
        except AttemptOverdue as overdue:
            if not tries.members:
                raise
            for member in tries.members:
                member.may_be_done = True
            try:
                return await self._hedge_request(call, tries, overdue)
            except HeroctlError:  # The error names the batch, so each write finds its own.
                raise ResponseLost(str(overdue)) from overdue.error.__cause__

    async def _attempt_request(
        self, call: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> Answer:
        pool = self._get_pool(node)
        avoid_until_s = self.nodes.avoid_until_s[node]
        slots = pool.urgent_slots if call.is_urgent else pool.slots
        try:
            await slots.acquire(tries.remaining_s(monotonic()))
        except TimeoutError as error:
            message = f"{MAX_CONNECTIONS} requests to {node.text} are already in progress"
            raise ConnectFailed(Unreachable(message)) from error
        try:
            has_failed = self.nodes.avoid_until_s[node] > avoid_until_s
            # Otherwise each queued request would time out there in turn.
            if has_failed and self.nodes.choose(monotonic()) != node:
                raise ConnectFailed(Unreachable(f"{node.text} is not responding to other requests"))
            connection = pool.take(call) or await self._connect(call, node, tries)
            await self._exchange(connection, call, tries, expects_events=False)
            return pool.take_answer(call, connection)
        finally:
            slots.release()

    async def _attempt_event_stream(
        self, call: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> EventStream:
        connection = await self._connect(call, node, tries)
        await self._exchange(connection, call, tries, expects_events=True)
        return connection.take_event_stream(call)

    async def _exchange(
        self,
        connection: HttpConnection,
        call: ClientRequest,
        tries: RetryState,
        *,
        expects_events: bool,
    ) -> None:
        """Send a request and read its response. Only AttemptOverdue leaves a failed one open."""
        try:
            connection.start_request(call, tries, expects_events=expects_events)
            await connection.read_response(tries)
        except BaseException as error:
            if isinstance(error, ResponseOverdue):
                self._get_pool(connection.node).close_idle()  # They have probably died too.
                has_room = call.is_urgent or len(self._hedged) < MAX_HEDGED_REQUESTS
                if has_room and tries.may_hedge and tries.remaining_s(monotonic()):
                    raise AttemptOverdue(connection, error) from error
            connection.discard()
            raise

    async def _connect(
        self, _: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> HttpConnection:
        context = self._credentials.get_tls_context(node)
        try:
            lookup = self._get_pool(node).lookup
            addresses = await lookup.resolve(tries.lookup_timeout_s(monotonic()))
            stream = await dial(node, addresses, context, tries.connect_timeout_s(monotonic()))
            return HttpConnection(stream, node, self._credentials)
        except OSError as error:
            failure = self._credentials.handle_connect_error(error, node)
            if isinstance(failure, Unreachable):
                raise ConnectFailed(failure, is_lasting=is_permanent_failure(error)) from error
            raise failure from error

    def _get_pool(self, node: NodeAddress) -> ConnectionPool:
        """Return the connection pool for `node`.

        Pools from another process or event loop are dropped without being closed, because their
        owner still uses them.
        """
        if (previous := self._owner) != (owner := get_connection_owner()):
            if previous is not None:  # At the first use, another thread may have added a pool.
                self._pools = {}
                self._hedged = set()
            self._owner = owner
        if (pool := self._pools.get(node)) is None:
            pool = self._pools.setdefault(node, ConnectionPool(node))
        return pool
