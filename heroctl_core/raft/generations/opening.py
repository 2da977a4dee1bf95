"""Opens the node of one generation from the data folder: log, dump, machine; and its orderly
end."""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Final

from ...base.clock import Clock
from ...errors import HeroctlError, RecoveryError
from ...state.extensions import Extension
from ...state.machine import StateMachine
from ..datadir.directory import DataFolder
from ..dumps.store import DiskDumps
from ..elections import Timing
from ..interface import Order
from ..log.entry_log import Log
from ..network.transport import Transport
from ..node import RaftNode
from .messages import HAS_QUORUM

# A stop waits for what is under way, at most so many election timeouts.
_WAIT_TIMEOUTS: Final = 2
_WAIT_MAX_S: Final = 5.0
_POLL_S: Final = 0.005

log = logging.getLogger("heroctl.raft")


def open_node(
    folder: DataFolder,
    *,
    clock: Clock,
    rng: random.Random,
    timing: Timing,
    transport: Transport,
    extensions: Sequence[Extension] = (),
) -> RaftNode:
    """The node, with everything that its disk holds taken in. A dump or a log that is missing or
    damaged is refused: a node never starts with less than it once acknowledged."""
    header = folder.header
    assert header is not None
    path = folder.generation_folder
    log = Log.open(path / "log")
    dumps = DiskDumps(path / "dumps", header.lineage, transport.wake)
    machine, configuration = StateMachine(), header.members
    try:
        if log.dump is not None:
            loaded = dumps.read(log.dump)
            machine, configuration = loaded.machine, loaded.configuration
            dumps.forget_but(log.dump)
        machine.register(extensions)
    except BaseException:
        log.close()
        dumps.close()
        raise
    return RaftNode(
        folder.member_id,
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
    )


def without_quorum(node: RaftNode | None) -> RaftNode:
    """The node, if a forced bootstrap may end its generation; else RecoveryError."""
    if node is None:
        raise RecoveryError(
            "this node has not joined a cluster yet",
            hint="stop it, restore into its data folder, then start it",
        )
    if node.may_vote and node.has_quorum():
        raise RecoveryError("this node has a quorum again", hint=HAS_QUORUM)
    return node


def hand_over(node: RaftNode, call: Callable[[Callable[[], bool]], Future[bool]]) -> None:
    """Lets another voter lead. Returns when this node neither leads nor has anything that waits, or
    when it has been tried for long enough. `call` runs a function on the engine's thread; nothing
    new may come in."""
    clock = node.clock
    patience_s = min(_WAIT_MAX_S, _WAIT_TIMEOUTS * node.timing.election_timeout_s)
    until_s = clock.monotonic_s() + patience_s
    try:
        if call(lambda: node.leading and len(node.configuration.voters) > 1).result():
            node.orders.submit(Order.STEP_DOWN, "").result(patience_s)
    except (HeroctlError, TimeoutError) as error:
        log.info("no other node leads from here: %s", error)
    while node.proposals.anything_waiting and clock.monotonic_s() < until_s:
        time.sleep(_POLL_S)
