"""A simulated machine with a real catalogue, whose blocking calls advance the simulation."""

from __future__ import annotations

from collections.abc import Callable, Collection
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast
from unittest.mock import patch

from heroctl_core.crypto.sealed import Keyring
from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.health.status import StatusSample, sample_status
from heroctl_core.raft.interface import AdminOperation, RaftStatus, Renewal, Replicator, Waiter
from heroctl_core.services import catalogue
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.extensions.call_queue import CallQueue
from heroctl_core.services.reads import StateReader
from heroctl_core.state.extensions import CallStamp, Extension
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Outcome
from heroctl_core.state.table_view import TableView

from .member import CLUSTER, Member

if TYPE_CHECKING:
    from .majority import MajorityWorld

T = TypeVar("T")
EXTENSION: Final = "counter"
ON_LEADER: Final = b"revision"  # This call reads its revision, so the leader runs it.
_KEYRING: Final = Keyring.create()


def _count(rows: TableView, payload: bytes, stamp: CallStamp) -> dict[str, bytes | None]:
    changes: dict[str, bytes | None] = {"calls": b"%d" % (int(rows.get("calls") or 0) + 1)}
    if payload == ON_LEADER:
        changes["revision"] = b"%d" % stamp.revision
    return changes


class CatalogueMember(Member):
    """A machine with a fixed list of peers, and a program that registers one extension."""

    world: MajorityWorld
    timing = Timing(1.0, missing_timeouts=4)  # Waiting longer would only add idle steps.
    kept_entries = 0

    def __init__(
        self, world: MajorityWorld, name: str, directory: Path, peers: list[str], expect: int
    ) -> None:
        super().__init__(world, name, directory)
        self._peers = {peer: f"{peer}:1" for peer in peers if peer != name}
        self._expect = expect
        self.extension_version = 1  # The version that the next process registers.
        self.next_iteration_s = 0.0

    def build_settings(self) -> RaftSettings:
        return RaftSettings(
            self.name,
            CLUSTER,
            "key",
            listen=self.address,
            peers=self._peers,
            expect=self._expect,
            extensions=(Extension(EXTENSION, _count, version=self.extension_version),),
        )

    def reopen(self) -> None:
        super().reopen()
        self.next_iteration_s = 0.0
        if self.node is not None:
            self.node.leader_calls.start_worker = lambda work: work()

    def disconnect_member(self, member_id: str) -> None:
        self.world.connections.disconnect_peer(self, member_id)

    def open_reader(self) -> StateReader:
        """Return only the read path of a catalogue, which is cheaper to create."""
        return StateReader(cast(Replicator, _BlockingReplicator(self)))

    def open_catalogue(self) -> Catalogue:
        """Return a catalogue for the running process. Its node must have joined the cluster."""
        create_queue = partial(_InlineCallQueue, self.world)
        with patch.object(catalogue, "CallQueue", create_queue):
            return Catalogue(
                cast(Replicator, _BlockingReplicator(self)),
                lambda: _KEYRING,
                entropy=self.world.rng.randbytes,
                extensions=self.running.settings.extensions,
            )


class _InlineCallQueue(CallQueue):
    """A call queue that works on the caller's thread."""

    def __init__(self, world: MajorityWorld, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._clock_s = world.monotonic_s
        self._world = world

    def start(self) -> None:
        while self._queue:
            self._world.wait(self.advance() or 0.0)


class _BlockingReplicator:
    """The part of `Replicator` that a catalogue's calls use. Every returned future is done."""

    def __init__(self, member: CatalogueMember) -> None:
        assert member.node is not None
        self._member = member
        self._node: RaftNode = member.node

    def _complete(self, future: Future[T]) -> Future[T]:
        self._member.next_iteration_s = 0.0
        self._member.world.run_until_done(future)
        return future

    @property
    def machine(self) -> StateMachine:
        return self._node.machine

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        return self._complete(self._node.propose(command, request_id))

    def write(self, command: bytes, request_id: bytes, timeout_s: float) -> Outcome:
        return self.propose(command, request_id).result()

    def read_barrier(self) -> Future[int]:
        return self._complete(self._node.reads.submit())

    def send_admin_request(self, operation: AdminOperation, member: str = "") -> Future[Any]:
        return self._complete(self._node.admin_requests.submit(operation, member))

    def renew_leases(
        self, leases: Collection[bytes] = (), waiting: Collection[Waiter] = ()
    ) -> Future[Renewal]:
        return self._complete(self._node.admin_requests.renew_leases(leases, waiting))

    def call(self, function: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        future.set_result(function())
        return future

    def time_ms(self) -> int:
        return self._node.time_ms()

    def clock_ms(self) -> int:
        return self._node.clocks.get_real_time_ms()

    def status(self) -> RaftStatus:
        world = self._member.world
        sample = sample_status(
            StatusSample.without_node(world),
            self._member.running,
            world,
            problems=(),
            has_ended=False,
            peers_cut_off=0,
        )
        return sample.value

    def check_not_engine_thread(self) -> None:
        """Do nothing; the catalogue is called only between the node's iterations."""

    def on_change(self, listener: Callable[[], None]) -> None:
        """Do nothing; the simulation has no watches."""
