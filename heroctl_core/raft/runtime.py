"""The engine's thread: network, member and data folder of one node, over all its generations.

The adapter behind raft/port.Replicator. It owns what RaftNode must not know: the loop, the folder,
and the change from one generation to the next; what follows from other nodes is for
raft/generations/actions.py. An exception in the loop releases nothing and stops the node, loudly.
"""

from __future__ import annotations

import logging
import os
import random
import threading
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import Final, TypeVar, cast

from ..base import files
from ..base.clock import Clock
from ..errors import FileLost, HeroctlError, LogFault, LogFull, NodeFault, ReadOnly, StateDefect
from ..state.machine import StateMachine
from ..state.outcome import Outcome
from .calls import Calls, failed
from .datadir.directory import DataFolder
from .datadir.file_monitor import FileMonitor
from .datadir.header import Header
from .elections import Timing
from .generations import opening
from .generations.actions import GenerationActions
from .generations.neighbours import RaftSettings
from .generations.opening import hand_over
from .interface import Heard, Member, Order, RaftStatus, Renewal, Waiter
from .log.entry_log import FreeSpace
from .network.credentials import Trust
from .network.dispatch import Dispatcher
from .network.transport import Transport
from .node import RaftNode
from .status import Observed, news_of, observe

__all__ = ["RaftSettings", "Runtime"]

T = TypeVar("T")
_CHECK_EVERY_S: Final = 0.05

log = logging.getLogger("heroctl.raft")


class Runtime:
    """One node, running. Methods may be called from any thread unless they say otherwise."""

    def __init__(
        self, folder: DataFolder, settings: RaftSettings, clock: Clock, trust: Trust
    ) -> None:
        """Opens log and dump; NodeFault, Damaged and the like when they cannot be used."""
        self._folder = folder
        self._settings = settings
        self._clock = clock
        self._transport = Transport(settings.listen, Dispatcher(self, clock), clock, trust)
        self._address = settings.advertise or self._transport.address
        # Only the engine's thread may call what it finds here.
        self.generations = GenerationActions(self, folder, settings, self._address)
        self._rng = random.Random(os.urandom(16))
        self._free_space = FreeSpace(folder.path)
        self._files = FileMonitor(folder)
        self._lost: FileLost | None = None
        self._calls = Calls(self._transport.wake)
        self.node: RaftNode | None = None
        self._machine = StateMachine()  # while no node runs
        self._machine.register(settings.extensions)
        self._next_check_s = self._wait_s = 0.0
        self._closing = self._stopping = False
        self._has_ended = False
        self._frozen = False  # a forced bootstrap is under way
        self._fault: HeroctlError | None = None
        self._check: Callable[[], object] = lambda: None
        self._listener: Callable[[], None] = lambda: None
        self._told: tuple[object, int] = (None, 0)  # history and revision
        self._observed = Observed.at(clock)
        self._thread = threading.Thread(target=self._run, name="heroctl-raft", daemon=True)
        try:
            self._open_generation()
            self._ask_others()
        except BaseException:
            self.close_generation()
            self._transport.close()
            raise
        files.tell_of_forks(self)

    def start(self, check: Callable[[], object] = lambda: None) -> None:
        """Starts the thread. `check` is called on it now and then, and raises a HeroctlError for a
        state that this node cannot serve, which stops it: secrets under another key."""
        self._check = check
        self._transport.accept_connections()
        self._thread.start()

    # -- the port

    @property
    def machine(self) -> StateMachine:
        self._calls.refuse_fork()  # there it would show the same for ever
        node = self.node
        return node.machine if node is not None else self._machine

    @property
    def address(self) -> str:
        """Where other members reach this node."""
        return self._address

    @property
    def header(self) -> Header | None:
        """That of the generation which CURRENT names."""
        return self._folder.header

    @property
    def fault(self) -> HeroctlError | None:
        """Why the node stopped itself, or None."""
        return self._fault

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        """See Replicator.propose."""
        node = self._taking_calls()
        return node.propose(command, request_id) if node else failed(self._not_serving())

    def write(self, command: bytes, request_id: bytes, timeout_s: float) -> Outcome:
        """See Replicator.write."""
        node = self._waited_for()
        if node is None:
            raise self._not_serving()
        reply = node.submit(command, request_id, node.proposals.new_reply())
        return reply.result(timeout_s)

    def time_ms(self) -> int:
        """See Replicator.time_ms."""
        node = self.node
        return node.time_ms() if node is not None else self._clock.time_ms()

    def clock_ms(self) -> int:
        """See Replicator.clock_ms."""
        node = self.node
        return node.clocks.real_ms() if node is not None else self._clock.time_ms()

    def read_barrier(self) -> Future[int]:
        """See Replicator.read_barrier."""
        node = self._waited_for()
        return node.reads.submit() if node else failed(self._not_serving())

    def ask_leader(self, order: Order, member: str = "") -> Future[tuple[Member, ...]]:
        """See Replicator.ask_leader."""
        node = self._waited_for()
        return node.orders.submit(order, member) if node else failed(self._not_serving())

    def heartbeat(self, node: str = "") -> Future[Heard]:
        """See Replicator.heartbeat."""
        return cast(Future[Heard], self.ask_leader(Order.HEARTBEAT, node))

    def renew(
        self, leases: Collection[bytes] = (), waiting: Collection[Waiter] = ()
    ) -> Future[Renewal]:
        """See Replicator.renew."""
        node = self._waited_for()
        return node.orders.renew(leases, waiting) if node else failed(self._not_serving())

    def refuse_engine(self) -> None:
        """See Calls.refuse_engine."""
        self._calls.refuse_engine()

    def _waited_for(self) -> RaftNode | None:
        self.refuse_engine()
        return self._taking_calls()

    def _taking_calls(self) -> RaftNode | None:
        self._calls.refuse_fork()
        return None if self._fault is not None or self._closing else self.node

    def on_change(self, listener: Callable[[], None]) -> None:
        """See Replicator.on_change."""
        self._listener = listener

    def call(self, function: Callable[[], T]) -> Future[T]:
        """See Replicator.call."""
        return self._calls.submit(function)

    def status(self) -> RaftStatus:
        """The newest published one."""
        return self._observed.status(self._clock)

    def close(self) -> None:
        """Hands over when this node leads, stops the thread, closes log and sockets. Idempotent."""
        self._closing, node = True, self.node
        if node is not None and self._thread.is_alive():
            hand_over(node, self.call)
        self._stopping = True
        if self._thread.ident is None:  # never started
            self._end()
        elif self._thread.is_alive():
            self._transport.wake()
            self._thread.join()

    def leave_to_parent(self) -> None:
        """In a fork, where no thread runs: every call is refused, nothing is held."""
        if not self._has_ended:
            self._has_ended = True
            self._transport.leave_to_parent()

    # -- for a forced bootstrap of a running node (generations.md); on the engine's thread

    def freeze(self, reason: str) -> None:
        """Takes no part in this generation from now on, durably. RecoveryError with a quorum."""
        node = opening.without_quorum(self.node)
        node.log.sync_commit()  # first: where that fails, nothing is frozen
        self._folder.set_mark("frozen", {"reason": reason})
        self._frozen = True
        node.suspend(reason)
        self._transport.close_all()

    def thaw(self) -> None:
        """Goes on in the generation that CURRENT names: the next one, or the same after an
        error. A node that cannot stops itself; one that is not frozen is left alone."""
        if not self._frozen:
            return
        try:
            self._folder.clear_mark("frozen")
            self.reopen()
        except HeroctlError as error:
            self._stop_for(error)
            raise

    # -- changes of generation; on the engine's thread

    def reopen(self) -> None:
        """Goes on in the generation that CURRENT names."""
        self._frozen = False
        self.close_generation()
        self._folder.reload()
        self._open_generation()
        self._ask_others()

    def close_generation(self) -> None:
        """Ends the node and closes its log."""
        if self.node is not None:
            self.node.stop(self._not_serving)
            self.node.close()
            self.node = None

    def act_soon(self) -> None:
        """Another node said something new: what follows from it is done in this turn."""
        self._next_check_s = 0.0

    def drop(self, member_id: str) -> None:
        """Ends the connections with one member."""
        self._transport.drop(member_id)

    def hang_up(self) -> None:
        """Ends all connections; they come back with a new hello."""
        self._transport.close_all()

    def _open_generation(self) -> None:
        """The node of the generation that CURRENT names; none in an empty folder."""
        settings = self._settings
        if self._folder.header is None and self.generations.founds_alone:
            self.generations.found([])
        if self._folder.header is None:
            return
        self.node = opening.open_node(
            self._folder,
            clock=self._clock,
            rng=self._rng,
            timing=Timing(settings.election_timeout_s),
            transport=self._transport,
            extensions=settings.extensions,
        )
        if self._folder.mark("frozen") is not None:
            # Killed in a forced bootstrap before CURRENT was changed: nobody saw the next
            # generation, so this one goes on.
            self._folder.clear_mark("frozen")

    def _ask_others(self) -> None:
        self._transport.close_all()
        self.generations.begin(self._clock.monotonic_s())
        self._transport.dial(self.generations.addresses())
        self._next_check_s = 0.0

    # -- the loop

    def _run(self) -> None:
        self._calls.engine = threading.get_ident()
        try:
            while not self._stopping and self._fault is None:
                try:
                    self._turn()
                except LogFull as error:
                    self._wait_for_space(error)
                except FileLost as error:
                    self._stop_writing(error)
            if self.node is not None and self._fault is None:
                self.node.log.sync_commit()
        except HeroctlError as error:
            self._stop_for(error)
        except Exception as error:  # the node stops, and says why
            log.exception("the engine stopped")
            self._stop_for(NodeFault(f"the engine stopped: {error!r}"))
        finally:
            self._end()
            self._calls.engine = None  # the next thread may get its number

    def _end(self) -> None:
        """Everything that waits ends, whatever the disk says to it."""
        self._machine = self.machine  # what was read until now can still be read as stale
        try:
            self.close_generation()
        except (HeroctlError, OSError):
            log.exception("the log was not closed cleanly")
        self._has_ended = True
        self._calls.end(self._not_serving)
        self._transport.close()
        self.publish()

    def _wait_for_space(self, error: LogFull) -> None:
        """The node takes no part, as after a power cut, until the disk has room: what was not
        synced does not count, and nothing was promised of it."""
        log.critical("%s: this node is read-only until there is room", error)
        self._free_space.ran_out(error, self._clock.monotonic_s())
        self._withdraw()

    def _stop_writing(self, error: FileLost) -> None:
        """Become read-only instead of stopping: memory may hold the only copy of the state."""
        self._files.check_directory()
        log.critical("%s: this node is read-only", error, extra={"hint": error.hint})
        self._lost = error
        self._withdraw()
        self.publish()

    def _withdraw(self) -> None:
        """Close the log and all peer connections, and keep the state for stale reads."""
        self._machine = self.machine
        self.close_generation()
        self._transport.close_all()

    def _turn(self) -> None:
        if self._free_space.is_back(self._clock.monotonic_s()):
            self.reopen()
            self._free_space.shortage = None
            log.warning("there is room for the log again: this node takes part")
        first = self.node is not None and self.node.awaits_callers
        self._transport.poll(self._wait_s, callers_first=first)
        self._calls.run()
        self._files.check_if_due(self.node.log if self.node else None, self._clock.monotonic_s())
        if self.node is not None:
            self._wait_s = self.node.turn()
        else:
            self._wait_s = _CHECK_EVERY_S
        machine = self.machine
        shown = machine.history, machine.revision
        if self._told != shown:
            self._told = shown
            self._listener()
        now, node = self._clock.monotonic_s(), self.node
        voted, leading = (node.may_vote, node.leading) if node is not None else (False, False)
        if now >= self._next_check_s or leading != (self._observed.value.role == "leader"):
            self._next_check_s = now + max(_CHECK_EVERY_S, self.generations.settled_s)
            self._follow_situation(now)
        if self.node is not None:
            self.node.tell()
        if self.node is None or not self.node.may_vote:
            self._wait_s = min(self._wait_s, _CHECK_EVERY_S)
        elif not voted:
            self._wait_s = 0.0  # who is alone is elected at once

    def _follow_situation(self, now: float) -> None:
        """Does what follows from who is there, and publishes the status."""
        node = self.node
        if node is None or node.core.applied_index == node.core.commit_index:
            self._check()  # not a former state, on the way through the log: its key may be gone
        # While a restore writes into the folder, or files are gone, the generation must stay.
        if self._frozen or self._lost is not None:
            self.generations.note_changes(now)
        else:
            self.generations.act(now)
            self._transport.dial(self.generations.dialed(now))
        self.publish()

    def publish(self) -> None:
        """Lets status() show what was just changed; on the engine's thread."""
        before = self._observed
        self._observed = observe(
            before,
            self.generations,
            self._clock,
            problems=[e for e in (self._fault, self._lost, self._free_space.shortage) if e],
            has_ended=self._has_ended,
            peers_cut_off=self._transport.cut_off,
        )
        if news := news_of(before.value, self._observed.value):
            log.info("%s", news)

    def _stop_for(self, error: HeroctlError) -> None:
        self._fault = error
        is_defect = isinstance(error, StateDefect)
        log.critical(
            "this node stopped itself: %s",
            error,
            exc_info=error.__cause__ if is_defect else None,
            extra={"hint": error.hint} if error.hint else None,
        )
        if self.node is not None:
            self.node.stop(self._not_serving)
        if self.node is not None and is_defect:
            try:
                self.node.log.sync_commit()  # an offline save then has every acknowledged write
            except HeroctlError as second:
                log.critical("the commit index could not be saved: %s", second)
        if isinstance(error, LogFault):
            try:
                self._folder.mark_suspect(str(error))
            except HeroctlError as second:  # the same disk: what stopped the node matters more
                log.critical("the folder could not be marked as suspect: %s", second)

    def _not_serving(self) -> HeroctlError:
        if self._fault is not None:
            return NodeFault(str(self._fault), hint=self._fault.hint)
        if self._closing:
            what = "closed: open it again" if self._has_ended else "stopping"
            return NodeFault(f"this node is {what}", hint="ask another node")
        if self._lost is not None:
            return ReadOnly(str(self._lost), hint=self._lost.hint)
        if self._free_space.shortage is not None:
            return ReadOnly(str(self._free_space.shortage), hint=self._free_space.shortage.hint)
        return ReadOnly(
            f"node {self._settings.node_name} has not joined a cluster yet",
            hint="check raft.peers and cluster.bootstrap_expect; heroctl status shows who answers",
        )
