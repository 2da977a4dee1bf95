"""Three in-memory Raft nodes with one lock."""

from __future__ import annotations

from concurrent.futures import Future

from heroctl_core.raft.interface import Renewal
from heroctl_core.state.commands import Command
from heroctl_core.state.envelope import SCHEMA, Envelope, encode
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.outcome import Applied, Outcome
from heroctl_core.state.rows import LOCKS
from tests.harness.in_memory.raft_bench import RaftBench

NOW_MS = 1_700_000_000_000
ONE = b"1" * 16


class LockCluster(RaftBench):
    """Three nodes, led by a, with one lock whose TTL is 5 s."""

    def __init__(self, letters: str = "abc") -> None:
        super().__init__()
        self.start_cluster(letters)
        for node in self.nodes.values():
            node.schemas.update(dict.fromkeys(letters, SCHEMA))
        self.sends = 0
        assert self.take("a").result(0) == Applied(1)

    def send(self, through: str, command: Command) -> Future[Outcome]:
        self.sends += 1
        request_id = self.sends.to_bytes(16)
        envelope = Envelope(request_id, NOW_MS, "ci", "test", command)
        sent = self.nodes[through].propose(encode(envelope), request_id)
        self.run(0.2)
        return sent

    def take(self, through: str, lease: bytes = ONE, name: str = "invoices") -> Future[Outcome]:
        return self.send(through, TakeLock(name, lease, "web-1", 5_000))

    def ask(self, through: str, *leases: bytes) -> Future[Renewal]:
        return self.nodes[through].admin_requests.renew_leases(leases, ())

    def renew(self, through: str, *leases: bytes) -> frozenset[bytes]:
        request = self.ask(through, *leases)
        self.run(0.1)
        return request.result(0).alive

    def holds(self, letter: str = "a", name: str = "invoices") -> bool:
        return self.nodes[letter].machine.get(LOCKS, name) is not None
