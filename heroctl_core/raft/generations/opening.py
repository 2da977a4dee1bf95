"""Open the Raft node of a generation from disk, and shut it down gracefully."""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

from ...base.clock import Clock
from ...base.threads.deadlines import limit_wait
from ...errors import HeroctlError, RecoveryError
from ...state.extensions import Extension
from ...state.machine import StateMachine
from ..consensus.elections import Timing
from ..consensus.node import RaftNode
from ..datadir.directory import DataDirectory
from ..interface import AdminOperation
from ..log.entry_log import RaftLog
from ..network.transport import Transport
from ..snapshots.store import DiskDumpStore
from .messages import HAS_QUORUM_HINT

# A shutdown waits at most this many election timeouts for in-flight work.
_WAIT_TIMEOUTS: Final = 2
_WAIT_MAX_S: Final = 5.0
_POLL_S: Final = 0.005

log = logging.getLogger("heroctl.raft")


def open_node(
    directory: DataDirectory,
    *,
    clock: Clock,
    rng: random.Random,
    timing: Timing,
    transport: Transport,
    extensions: Sequence[Extension] = (),
) -> RaftNode:
    """Create a Raft node from the log and snapshot of the current generation.

    A missing or damaged log or snapshot is an error, because a node must never start with less than
    it has acknowledged.
    """
    header = directory.header
    assert header is not None
    path = directory.generation_directory
    log = RaftLog.open(path / "log")
    dumps = DiskDumpStore(path / "dumps", header.lineage, transport.wake)
    machine = StateMachine()
    configuration = header.members
    try:
        if log.dump is not None:
            loaded = dumps.read(log.dump)
            machine = loaded.machine
            configuration = loaded.configuration
            dumps.delete_all_except(log.dump)
        machine.register(extensions)
    except BaseException:
        log.close()
        dumps.close()
        raise
    return RaftNode(
        directory.member_id,
        log=log,
        dumps=dumps,
        machine=machine,
        configuration=configuration,
        clock=clock,
        rng=rng,
        timing=timing,
        send=transport.send,
        flush=transport.flush,
        wake=transport.wake,
        get_ack_age_s=transport.get_ack_age_s,
    )


def require_no_quorum(node: RaftNode | None) -> RaftNode:
    """Return `node` if it has no quorum, which a forced bootstrap requires.

    Raises:
        RecoveryError: The node has a quorum, or has closed its log because of a disk problem.
    """
    if node is None:
        raise RecoveryError(
            "this node has closed its log because of a disk problem",
            hint="stop it, run heroctl snapshot restore FILE, then start it",
        )
    if node.may_vote and node.has_quorum():
        raise RecoveryError("this node has a quorum again", hint=HAS_QUORUM_HINT)
    return node


def transfer_leadership_and_drain(
    node: RaftNode, call: Callable[[Callable[[], bool]], Future[bool]]
) -> None:
    """Transfer leadership and wait for pending writes before a shutdown, up to a timeout.

    `call` runs a function on the engine thread. The caller must already be rejecting new requests.
    """
    clock = node.clock
    timeout_s = limit_wait(min(_WAIT_MAX_S, _WAIT_TIMEOUTS * node.timing.election_timeout_s))
    until_s = clock.monotonic_s() + timeout_s
    try:
        if call(lambda: node.leading and len(node.configuration.voters) > 1).result():
            node.admin_requests.submit(AdminOperation.STEP_DOWN, "").result(timeout_s)
    except (HeroctlError, TimeoutError) as error:
        log.info("could not transfer leadership before stopping: %s", error)
    while node.proposals.has_pending and clock.monotonic_s() < until_s:
        time.sleep(_POLL_S)


def finish_raft_snapshot(
    node: RaftNode, call: Callable[[Callable[[], bool]], Future[bool]]
) -> None:
    """Let a sole node finish the Raft snapshot that it is writing, up to a timeout.

    A script may always end sooner than a snapshot does, and would then never compact its log.
    """
    until_s = node.clock.monotonic_s() + limit_wait(_WAIT_MAX_S)

    def is_writing() -> bool:
        return len(node.configuration.members) == 1 and node.compaction.dumps.is_writing

    with suppress(HeroctlError):  # The engine has stopped. The log still has every entry.
        while call(is_writing).result() and node.clock.monotonic_s() < until_s:
            time.sleep(_POLL_S)
