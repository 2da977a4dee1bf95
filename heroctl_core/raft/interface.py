"""What the services may ask of the replicated log: the port, and the values that cross it.

Two adapters: the real engine (raft/runtime.py) and the in-memory one (tests/harness/replicator.py).
Both pass tests/contract/test_contract_replicator.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from ..state.outcome import Outcome

if TYPE_CHECKING:
    from ..state.machine import StateMachine

T = TypeVar("T")


class Mode(StrEnum):
    """What this node can do, seen from itself."""

    STARTING = "STARTING"  # asks its peers before it takes part
    NORMAL = "NORMAL"
    DEGRADED = "DEGRADED"  # quorum, but a voter is missing
    READ_ONLY = "READ_ONLY"  # no majority of voters answers, or they elect no leader


@dataclass(frozen=True, slots=True)
class Generation:
    """One link of a lineage: number from 1, and the random id of the restore that made it (hex)."""

    number: int
    restore_id: str


Lineage = tuple[Generation, ...]


@dataclass(frozen=True, slots=True)
class Member:
    """One member of the newest configuration as this node sees it."""

    member_id: str  # 32 hex digits
    name: str
    address: str  # host:port of its Raft listener
    voter: bool
    connected: bool  # and alive: it answers (raft/members/roster.py)
    match_index: int | None = None  # on the leader only
    heard_s: float | None = None  # seconds since its last frame; None: not since this node's start
    version: str = ""  # the release that it runs; "" when this node has not met it
    leads: bool = False
    clock_ahead_s: float | None = None  # of the real time; None: this node has not heard it


@dataclass(frozen=True, slots=True)
class Heard:
    """What a leader heard of the catalogued nodes. It forgets them when it leads no more."""

    ages: Mapping[str, float]  # seconds since each was heard
    listens_s: float  # whom it does not name has said nothing for so long, or longer


@dataclass(frozen=True, slots=True)
class Waiter:
    """Somebody who wants a lock."""

    waiter: bytes  # random, and the same until he has it or gives up
    lock: str
    holder: str  # who would hold it, for people
    waited_ms: int = 0  # until now; who has waited longest is told first


@dataclass(frozen=True, slots=True)
class Renewal:
    """What a leader said to leases and to those who wait."""

    alive: frozenset[bytes]  # leases that go on for their ttl, from when they were sent
    may_try: frozenset[bytes] = frozenset()  # waiters whose lock is free, and whose turn it is
    waiting: tuple[Waiter, ...] = ()  # all, when nothing was asked for


class Order(StrEnum):
    """What a leader can be asked to do; see Replicator.ask_leader."""

    MEMBERS = "members"  # tell all members as the leader sees them
    REMOVE = "remove"  # one member, by name or id; the leader hands over first when it is itself.
    # Behind membership.CERTIFICATE: and revoke its certificates
    TRANSFER = "transfer"  # hand over to a voter, by name or id; "" is the most caught-up one
    STEP_DOWN = "step_down"  # the same, only if it is this node that leads
    HEARTBEAT = "heartbeat"  # see Replicator.heartbeat


# As the member of a MEMBERS request: move the state's time forward to the real time. It is not an
# Order of its own, because an older leader would disconnect; this way it only lists the members.
SYNC_TIME: Final = "!sync-time"

# How long a write waits for the leader. Then it fails with NoLeader, or with OutcomeUnknown when it
# was sent.
WRITE_TIMEOUT_S: Final = 5.0
# How long a linearizable read waits for a leader that confirms it.
READ_TIMEOUT_S: Final = 5.0

COMMIT_BOUNDS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)


@dataclass(frozen=True, slots=True)
class CommitTimes:
    """How long the writes of this node's callers took. `counts` has one number for each bound, of
    those that took at most so long and longer than the bound before, and one for the rest."""

    counts: tuple[int, ...] = (0,) * (len(COMMIT_BOUNDS_S) + 1)
    sum_s: float = 0.0

    def since(self, before: CommitTimes) -> CommitTimes:
        """Those of the writes that came after `before`, an older look at the same process."""
        new = (now - then for now, then in zip(self.counts, before.counts, strict=True))
        return CommitTimes(tuple(new), self.sum_s - before.sum_s)

    def quantile(self, share: float) -> float | None:
        """In how many seconds that share of the writes was done, None without any. Within a bound
        they count as evenly spread, as in histogram_quantile() of Prometheus."""
        wanted, bounds = share * sum(self.counts), (0.0, *COMMIT_BOUNDS_S)
        for low, high, count in zip(bounds, COMMIT_BOUNDS_S, self.counts, strict=False):
            if count and wanted <= count:
                return low + (high - low) * wanted / count
            wanted -= count
        return COMMIT_BOUNDS_S[-1] if self.counts[-1] else None


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The engine at one moment."""

    member_id: str
    role: str  # leader | follower | candidate | learner | starting | stopped
    leader_id: str | None
    term: int
    commit_index: int
    applied_index: int
    first_index: int
    last_index: int
    mode: Mode
    mode_since_ms: int
    tick_age_s: float  # seconds since the loop's last turn
    last_contact_s: float  # how much older than the cluster a stale read may be; 0 on the leader,
    # infinite until this node has applied all that was committed when it heard of it
    fencing: str  # serving | starting | unconfirmed | contested | suspended
    members: tuple[Member, ...] = ()
    lineage: Lineage = ()
    cluster_id: str = ""
    warnings: tuple[str, ...] = field(default=())
    diverged: str | None = None  # whose state is another one at the same log index
    # Counted since this node began with its generation, the peers since it was started:
    leader_changes: int = 0
    failed_installs: int = 0  # snapshots of the leader that could not be loaded
    peers_cut_off: int = 0  # connections ended because what came was no message of ours
    commits: CommitTimes = field(default_factory=CommitTimes)
    read_only_s: float = 0.0  # how long this process was in READ_ONLY
    state_ahead_s: float = 0.0  # the state's time, of the real one; see Replicator.time_ms

    def silent_s(self, now_ms: int) -> Mapping[str, float]:
        """The voters that do not answer, and for how many seconds. One that was not met since this
        node's start: for as long as the mode holds."""
        mode_s = (now_ms - self.mode_since_ms) / 1000
        return {
            member.name: mode_s if member.heard_s is None else member.heard_s
            for member in self.members
            if member.voter and not member.connected
        }


class Replicator(Protocol):
    """A replicated state machine. All methods may be called from any thread."""

    @property
    def machine(self) -> StateMachine:
        """Read single rows from any thread; everything else through `call`. Ask for it each time:
        a snapshot or a new generation brings another one."""

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        """A future of the outcome of `command`, an encoded envelope (state/envelope.py).

        It fails with NotApplied (safe to retry), OutcomeUnknown (retry with the same request id)
        or NodeFault; with CommandRejected for a lock that somebody holds: of that the leader needs
        no log entry. It always ends: at the latest after WRITE_TIMEOUT_S.
        """

    def write(self, command: bytes, request_id: bytes, timeout_s: float) -> Outcome:
        """The outcome of `command`, for a caller that waits for it: as `propose`, at less cost.
        TimeoutError after `timeout_s` seconds."""

    def time_ms(self) -> int:
        """The state's time now, in milliseconds since 1970: as this node saw it move last, whatever
        its own clock says; by that clock while it knows no better. It never goes back, so a clock
        that was wrong for a moment may have put it ahead for years: what people plan and read goes
        by `clock_ms`."""

    def clock_ms(self) -> int:
        """The real time, in milliseconds since 1970; may go back. It is what this node's clock
        shows, unless a majority of the members' clocks says that it is wrong."""

    def read_barrier(self) -> Future[int]:
        """A future that is done when this node's machine shows every write that was acknowledged
        before the call (ReadIndex, Raft thesis 6.4); the result is the applied log index.
        Fails with ReadOnly or NoLeader."""

    def call(self, function: Callable[[], T]) -> Future[T]:
        """Runs `function` between two log entries on the engine's thread, as soon as possible.
        It must be quick (under a millisecond): take a view there, work with it elsewhere."""

    def ask_leader(self, order: Order, member: str = "") -> Future[tuple[Member, ...]]:
        """A future of what the leader did, through any node: the members that it concerns, for
        REMOVE none. Another leader is asked again until the deadline (10 s). Fails with
        CommandRejected not_found, RecoveryError for what a guard refuses, NotApplied,
        OutcomeUnknown or NodeFault."""

    def heartbeat(self, node: str = "") -> Future[Heard]:
        """Tells the leader, through any node, that a catalogued node lives: it keeps that in memory
        while it leads. Without a name, a future of all that it heard. Fails as `ask_leader`, and
        with Overloaded beyond limits.NODES_HEARD."""

    def renew(
        self, leases: Collection[bytes] = (), waiting: Collection[Waiter] = ()
    ) -> Future[Renewal]:
        """Tells the leader, through any node, which holders of locks live and who waits for one. No
        log entry is made. A yes is worth the lease's ttl from the moment of this call, by a clock
        that counts while the machine sleeps, less a fifth: clocks differ. Without any argument: who
        waits. Fails with NotApplied or NodeFault after READ_TIMEOUT_S at the latest."""

    def on_change(self, listener: Callable[[], None]) -> None:
        """From now on calls `listener` on the engine's thread after it has applied something, and
        when the machine's content is another one. It must be quick; there is one."""

    def status(self) -> RaftStatus:
        """The newest published status; does not wait for the engine."""

    def close(self) -> None:
        """Stops taking part; waiting proposals fail. Idempotent."""
