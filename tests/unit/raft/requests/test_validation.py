"""No command, renewal or response may exceed what another node accepts."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.base import codec
from heroctl_core.errors import CommandRejected
from heroctl_core.raft.interface import Waiter
from heroctl_core.state.commands import Command, PutIngress, PutJob, PutNodeState
from heroctl_core.state.envelope import SCHEMA, Envelope, encode
from heroctl_core.state.outcome import Rejected
from heroctl_core.state.validation import check_command_size
from tests.harness.fuzzers.hostile_values import make_nested
from tests.harness.in_memory.raft_bench import RaftBench

REQUEST_ID = b"r" * 16
COMMAND_BYTES_MAX = limits.ENTRY_BYTES - limits.ENTRY_OVERHEAD_BYTES


class StrictBench(RaftBench):
    """A cluster led by node a that fails the test when a node would cut a peer off."""

    def __init__(self) -> None:
        super().__init__()
        self.start_cluster()
        for node in self.nodes.values():
            node.schemas.update(dict.fromkeys("abc", SCHEMA))

    def deliver(self, cut: str = "") -> None:
        while self.sent:
            frames = self.sent
            self.sent = []
            for source, target, frame in frames:
                decoded = codec.unpack(codec.pack_frame(frame))  # This enforces FRAME_BYTES.
                assert self.nodes[target].receive(source, decoded) is None
            for letter in self.nodes:
                self.run_iteration(letter)


def encode_command(command: Command) -> bytes:
    return encode(Envelope(REQUEST_ID, 1_700_000_000_000, "ci", "test", command))


def command_of_size(size_bytes: int) -> bytes:
    overhead_bytes = len(encode_command(PutJob("web", bytes(100_000), {}))) - 100_000
    return encode_command(PutJob("web", bytes(size_bytes - overhead_bytes), {}))


@pytest.mark.parametrize("through", ["a", "b"], ids=["leader", "follower"])
def test_largest_accepted_command_is_replicated(through: str) -> None:
    bench = StrictBench()
    command = command_of_size(COMMAND_BYTES_MAX)
    check_command_size(command)
    with pytest.raises(CommandRejected, match="the limit is 262144"):
        check_command_size(command + b"x")
    future = bench.nodes[through].propose(command, REQUEST_ID)
    bench.run(0.2)
    assert isinstance(future.result(0), Rejected)  # The row is too large, on every node.
    assert all(node.machine.has_outcome(REQUEST_ID) for node in bench.nodes.values())


def test_oversized_entry_of_release_0_5_is_replicated() -> None:
    """A single node committed such entries, and a member that joins later needs them."""
    bench = StrictBench()
    bench.nodes["a"].propose(command_of_size(limits.ENTRY_BYTES), REQUEST_ID)
    bench.run(0.2)
    assert all(node.machine.has_outcome(REQUEST_ID) for node in bench.nodes.values())


ROUTE = {"host": "a.org", "job": "web", "path": "/", "port": make_nested(400), "tls": True}


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (encode_command(PutIngress("shop", ROUTE)), "spec.port must be a whole number, not a list"),
        (encode_command(PutNodeState("n1", "ready", None, 2**64 - 1)), "ttl_s is 184467"),
        (command_of_size(COMMAND_BYTES_MAX + 1), "the limit is 262144"),
    ],
    ids=["nested", "huge number", "too large"],
)
def test_leader_refuses_invalid_command_of_older_follower(command: bytes, message: str) -> None:
    bench = StrictBench()
    last_index = bench.nodes["a"].log.entries[-1][1]
    future = bench.nodes["b"].propose(command, REQUEST_ID)
    bench.run(0.2)
    with pytest.raises(CommandRejected, match=message):
        future.result(0)
    assert bench.nodes["a"].log.entries[-1][1] == last_index


def long_waiters(count: int) -> list[Waiter]:
    name = "l" * limits.NAME_BYTES
    return [Waiter(number.to_bytes(16), name, name, count - number) for number in range(count)]


def test_follower_lists_more_waiters_than_one_frame_holds() -> None:
    bench = StrictBench()
    waiters = long_waiters(limits.LOCK_WAITERS)
    for half in (waiters[:5000], waiters[5000:]):
        bench.nodes["b"].admin_requests.renew_leases((), half)
    bench.run(0.01)
    listed = bench.nodes["b"].admin_requests.renew_leases((), ())
    bench.run(0.05)
    assert listed.result(0).waiting == tuple(waiters[1:])  # The first one was allowed to try.
    assert listed.result(0).alive == frozenset()


@pytest.mark.parametrize(
    ("leases", "waiters", "message"),
    [
        ([], long_waiters(7000), "the limit is 3145728"),
        (["text"], [], "leases.0 must be bytes"),
        ([], [Waiter(b"w", "lock", "\udc80")], "waiting.0.holder cannot be encoded"),
        ([], [Waiter(b"w", "lock", "web", -1)], "waiting.0.waited_ms must not be negative"),
    ],
    ids=["too large", "wrong type", "surrogate", "negative"],
)
def test_renewal_that_cannot_be_sent_is_refused(leases: Any, waiters: Any, message: str) -> None:
    with pytest.raises(CommandRejected, match=message):
        StrictBench().nodes["b"].admin_requests.renew_leases(leases, waiters)
