"""One member of the cluster, without threads, sockets or a clock of its own.

The order of a turn is the heart of the safety argument (docs/engine.md, "One turn"):

    1 receive frames → guard → core        4 leader: compose one entry, send it
    2 log.sync() if dirty                  5 log.sync(): one fdatasync for all of the turn
    3 tick: commit, apply                  6 release what promises: acknowledgements and votes

Callers are told while the engine waits: for the disk in 5, or for what comes next.

Free messages (AppendEntries, questions) leave at once; promises only after the sync that covers
them. An exception anywhere releases no promise: the caller stops the node.

The parts that get the node itself (Leadership, Changes, Clocks, Compaction ...) are one state in
several files: each reads what another may just have replaced, as the machine, the configuration or
who leads. They know this module by its type only.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from operator import attrgetter
from typing import Any, Final, cast

from ..base.clock import Clock
from ..errors import HeroctlError, ReadOnly
from ..state.envelope import OLDEST_SCHEMA, SCHEMA, schema_of
from ..state.machine import StateMachine
from ..state.outcome import Outcome
from . import elections, guard, inbound
from .admin_operations import Changes
from .admin_requests import Orders
from .clocks import Clocks
from .compaction import Compaction
from .core_callbacks import CoreCallbacks
from .divergence import Divergence
from .dumps.install import Dumps, Receiver, Sender
from .elections import Elections, Timing
from .generations.messages import SUSPENDED
from .interface import Member
from .leadership import Leadership
from .lease_manager import LockDuties
from .log.entry_log import Log
from .members import roster
from .members.compatibility import refusal_of
from .members.membership import Candidate, Configuration, ConfigurationLog
from .proposals import Proposals
from .pysyncobj_adapter import RaftCore
from .reads import Freshness, Reads
from .replication import Replication
from .reply import AnyReply, OutcomeFuture

# Followers that lag a little need no snapshot.
ENTRIES_KEPT_BEHIND_DUMP: Final = 2_000


class RaftNode:
    """The engine of one member in one generation.

    `send(member_id, frame)` queues a frame for a member, `flush()` lets the queued ones go.
    """

    def __init__(
        self,
        member_id: str,
        *,
        log: Log,
        dumps: Dumps,
        machine: StateMachine,
        configuration: Configuration,
        clock: Clock,
        rng: random.Random,
        timing: Timing,
        send: Callable[[str, list[object]], None],
        flush: Callable[[], None],
        wake: Callable[[], None],
        kept_entries: int = ENTRIES_KEPT_BEHIND_DUMP,
    ) -> None:
        """`machine` and `configuration` are those of the log's current dump, or of the start."""
        self.member_id = member_id
        self.machine = machine
        self.log = log
        self.clock = clock
        self.timing = timing
        self.flush = flush
        self.send = send
        self.promises: list[tuple[str, list[object]]] = []
        self.connected: set[str] = set()
        self.candidates: dict[str, Candidate] = {}  # who is reached, members too
        self.schemas = {member_id: SCHEMA}  # of each member that was met, itself included
        self.extensions = {member_id: {each.name: each.version for each in machine.extensions}}
        self.heard: dict[str, float] = {}  # last frame of each member
        self.may_vote = False  # until the start-up questions are answered
        self.lost_below = 0  # this node once acknowledged and may lack committed entries up to here
        self.suspended: str | None = None  # why this node takes no part any more
        self.proposals = Proposals(clock, wake)
        self.reads = Reads(clock, wake, number=rng.getrandbits(62))
        self.freshness = Freshness()
        self.clocks = Clocks(self)
        self.orders = Orders(self, wake, number=rng.getrandbits(62))
        self.elections = Elections(clock, rng, timing.election_timeout_s)
        applied = log.dump.index if log.dump else log.entries[0][1]
        self.core = RaftCore(member_id, log, CoreCallbacks(self), applied_index=applied)
        self.replication = Replication(self.core, log, send)
        self.sender = Sender(dumps, clock, send)
        self.receiver = Receiver(dumps)
        self.leadership = Leadership(self)
        self.locks = LockDuties(self)
        self.changes = Changes(self)
        self.divergence = Divergence(self)
        self.compaction = Compaction(self, dumps, kept_entries)
        self.configurations = ConfigurationLog(applied, configuration)
        for data, index, _ in log.entries:
            if index > applied and data[0] == guard.MEMBERSHIP:
                self.configurations.appended(index, data[1:])
        self.members_changed()
        self.votes: tuple[int, set[str]] = (0, set())
        self.answering_seq = 0
        self._heartbeat_due_s = 0.0
        # A node that has heard nobody yet lets calls wait: the others may be there all the time.
        self._patient_until_s = clock.monotonic_s() + elections.FIRST_QUORUM_S
        self.leader_changes = 0
        self._known_leader: tuple[str, int] | None = None  # and its term

    # -- what the outside asks

    # The newest one in the log, committed or not.
    configuration = cast(Configuration, property(attrgetter("configurations.newest")))

    @property
    def removed(self) -> Mapping[str, int]:
        """Former members and the index of the committed entry that removed each."""
        return self.configurations.at(self.core.commit_index).removed

    leading = cast(bool, property(attrgetter("core.leads")))

    @property
    def leader_id(self) -> str | None:
        """Who leads as far as this node knows and hears."""
        if self.leading:
            return self.member_id
        leader = self.core.leader_id
        return leader if leader and self.elections.hears_leader() else None

    def has_quorum(self) -> bool:
        """Whether a majority of voters was heard within one election timeout, seen from here, and
        has a leader or may still elect one: not all who answer vote."""
        return roster.has_quorum(self)

    @property
    def warnings(self) -> list[str]:
        """What an operator has to know."""
        found, split = self.compaction.warnings, self.divergence.warning
        told = [*found, split] if split else [*found]
        if elections.elects_nobody(self):
            told.append(elections.NO_LEADER_FOUND)
        if (last := self.log.entries[-1][1]) < self.lost_below:
            told.append(
                f"the log here ends at {last}, and this node had confirmed {self.lost_below}: its "
                "folder is an older copy, or its disk lost writes; it does not vote until a leader "
                "has given it the rest: start the other nodes"
            )
        return told

    def members(self) -> tuple[Member, ...]:
        """The members of the newest configuration, as this node sees them."""
        return roster.members(self)

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        """Any thread. See Replicator.propose."""
        return self.submit(command, request_id, OutcomeFuture())

    def submit(self, command: bytes, request_id: bytes, reply: AnyReply) -> AnyReply:
        """Any thread. As `propose`; the outcome goes to `reply`."""
        if (refusal := self.refuses(command)) is not None:
            raise refusal
        return self.proposals.submit(command, request_id, reply)

    def time_ms(self) -> int:
        """Any thread. See Replicator.time_ms."""
        return self.clocks.state_ms()

    def refuses(self, command: bytes) -> HeroctlError | None:
        """Why a command must not enter the log: a voter does not know it; or need not, when this
        node leads."""
        if schema_of(command) <= OLDEST_SCHEMA:
            return None  # nearly every one
        refusal = refusal_of(command, self.configuration, self.schemas, self.extensions)
        return self.locks.refuses(command) if refusal is None and self.leading else refusal

    def begin_dump(self) -> None:
        """Starts a dump of the machine as it is; the log is cut when it is durable."""
        self.compaction.begin_dump()

    def start_voting(self) -> None:
        """The start-up questions are answered: this node takes part in elections from now on."""
        self.may_vote = True
        self.elections.start(alone=self.is_only_voter())

    @property
    def takes_part(self) -> bool:
        """Whether this node votes and campaigns: not before it has again what it acknowledged in a
        former life, if its disk lost that (row 9)."""
        return self.may_vote and self.log.entries[-1][1] >= self.lost_below

    def suspend(self, reason: str) -> None:
        """Takes no part in this generation any more: no votes, acknowledgements, elections."""
        self.suspended = reason
        self.may_vote = False
        if self.leading:
            self.lose_leadership(reason)
        self.proposals.fail_sent(reason)
        self.promises.clear()

    def set_connected(self, member_id: str, *, connected: bool) -> None:
        """The way to a member opened or closed."""
        if connected:
            self.connected.add(member_id)
            if self.leading:
                self.replication.reconnected(member_id)
            elif member_id == self.core.leader_id:
                self._ask_again()  # what was under way on the old connection may be lost
            self.clocks.tell(member_id)
            if held := self.replication.held.get(member_id):
                self.send(member_id, ["held", self.core.term, held])
        else:
            self.connected.discard(member_id)
            if follower := self.replication.followers.get(member_id):
                follower.disconnected()
        self.core.set_connected(member_id, connected=connected)

    def peer_closed(self, member_id: str) -> None:
        """A member closed its connection to us: if it led, it is probably gone."""
        if member_id == self.core.leader_id and not self.leading:
            self.elections.lost_leader()

    def stop(self, error: Callable[[], HeroctlError]) -> None:
        """Ends every waiting call; nothing is released any more."""
        self.promises.clear()
        self.sender.stop()
        self.proposals.end(error)
        self.reads.end(error)
        self.orders.end(error)

    def close(self) -> None:
        """Closes log and dumps; after `stop`."""
        self.log.close()
        self.compaction.dumps.close()

    def receive(self, sender: str, frame: list[Any]) -> str | None:
        """Takes one frame of an accepted peer; a reason to cut the peer off, or None."""
        if self.suspended is not None:
            return None
        self.heard[sender] = self.clock.monotonic_s()
        return inbound.receive(self, sender, frame)

    def answer(self, member_id: str, next_index: int, *, success: bool) -> None:
        """A promise: it leaves after the sync that covers it, with the term it was made in."""
        frame: list[object] = ["next", self.core.term, self.answering_seq, next_index, success]
        self.promises.append((member_id, frame))

    @property
    def awaits_callers(self) -> bool:
        """Whether nothing but the callers who were just told matters for the moment."""
        return self.leading and self.leadership.awaits_callers

    # -- one turn

    def turn(self) -> float:
        """Does what is due; the seconds until the next turn is needed. `tell` comes after it."""
        if self.suspended is not None:
            return self._turn_suspended()
        self._sync_and_release()
        if self.leading:
            assert self.log.synced_index == self.log.entries[-1][1], "the leader counts unsynced"
        self.proposals.drain()
        self.reads.drain()
        if self.leading:
            self.leadership.check_quorum()
        else:
            elections.run_elections(self)
        self.core.tick()
        self._after_tick()
        self.flush()
        if self.log.dirty:
            self.tell()  # while the disk works nobody else needs the interpreter
        self._sync_and_release()
        return self._next_turn_s()

    def tell(self) -> None:
        """Tells callers about their writes; right before a wait: they want the interpreter."""
        self.proposals.tell()

    def _turn_suspended(self) -> float:
        why = f"this node takes no part: {self.suspended}"
        self.proposals.fail_unsent(lambda: ReadOnly(why, hint=SUSPENDED))
        self.reads.end(lambda: ReadOnly(why, hint=SUSPENDED))
        self.orders.end(lambda: ReadOnly(why, hint=SUSPENDED))
        return self.timing.heartbeat_s

    def _sync_and_release(self) -> None:
        if self.log.dirty:
            self.log.sync()
        if self.promises:
            for member_id, frame in self.promises:
                self.send(member_id, frame)
            self.promises.clear()
            self.flush()  # at once: a leader waits for them

    def _next_turn_s(self) -> float:
        now = self.clock.monotonic_s()
        if self.core.applied_index < self.core.commit_index:
            return 0.0
        if self.leading:
            if self.log.entries[-1][1] > self.core.commit_index and self.is_only_voter():
                return 0.0
            due_s = min(self.leadership.notice_due_s(), self._heartbeat_due_s) - now
            return max(0.0, min(due_s, self.leadership.next_entry_s(now)))
        return max(0.0, min(self.elections.deadline_s, self._heartbeat_due_s) - now)

    def _after_tick(self) -> None:
        """Heartbeats, quorum check, reads, membership, dumps: what is due by time."""
        now = self.clock.monotonic_s()
        due = now >= self._heartbeat_due_s
        self._note_leader()
        self.orders.work()
        if self.leading:
            self.leadership.lead(now, due=due)
        else:
            elections.follow(self, due=due)
        self.compaction.poll()
        if due:
            self._heartbeat_due_s = now + self.timing.heartbeat_s * self.leadership.calm()
            self.proposals.expire(leading=self.leading)
            self.reads.expire()
            self.orders.expire()
            self.divergence.work()
            self.clocks.work(now)
            if self.has_quorum():
                self._patient_until_s = now
            elif now > self._patient_until_s:
                elections.refuse_without_quorum(self)

    # -- leading

    def started_leading(self) -> None:
        """The core just became leader; its no-op is durable, nothing is sent yet."""
        now = self.clock.monotonic_s()
        members = [m for m in self.configuration.members if m != self.member_id]
        self.replication.begin(members, now)
        self._heartbeat_due_s = now
        self.leadership.begin()

    def lose_leadership(self, why: str) -> None:
        """Without a majority: nobody knows what becomes of what waits, so it ends."""
        self.core.stop_leading()
        self.stopped_leading()
        self.proposals.fail_sent(why)

    def stopped_leading(self) -> None:
        """What waits is for the next leader."""
        self.elections.stopped_leading()
        self.changes.forget()
        self._ask_again()
        self.sender.stop()

    def _ask_again(self) -> None:
        """What waits goes to the leader once more: a request id is applied once, reads and orders
        may be repeated."""
        self.proposals.resend()
        self.reads.lost_leader()

    def members_changed(self) -> None:
        """The newest configuration is another one."""
        voters = self.configuration.voters
        members = set(self.configuration.members)
        self.leadership.quorum_until_s = 0.0
        self.core.set_members(voters, members - voters)
        members.discard(self.member_id)
        self.replication.set_members(sorted(members), self.clock.monotonic_s())

    def is_only_voter(self) -> bool:
        return self.configuration.voters == {self.member_id}

    def _note_leader(self) -> None:
        """A leader of another term knows nothing of what was sent to the one before."""
        leader = self.core.leader_id
        led = (leader, self.core.term) if leader is not None else None
        if led != self._known_leader:
            if self._known_leader is not None:
                self.leader_changes += 1
                self._ask_again()
            self._known_leader = led
            if leader == self.member_id:
                self.leadership.forget_told()
