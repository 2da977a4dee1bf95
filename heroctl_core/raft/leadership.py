"""What a node does only while it leads: entries from proposals, who hears what, who belongs.

The part of raft/node.py that a follower never runs. pysyncobj decides who leads and what is
committed; this module decides what is appended and sent.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from .. import limits
from ..base import codec
from . import guard
from .clocks import EntryTime
from .members.membership import Configuration, next_change
from .members.roster import alive
from .proposals import ENTRY_COMMANDS_MAX

if TYPE_CHECKING:
    from .node import RaftNode

# The next entry carries the commit index too, and mostly comes sooner.
COMMIT_NOTICE_DELAY_S: Final = 0.01
# With more of them new proposals wait.
UNAPPLIED_ENTRIES_MAX: Final = 256
_REGULAR: Final = bytes([guard.REGULAR])
COMMIT_WAIT_S: Final = 0.001
CALLERS_WAIT_S: Final = 0.001
# More would save little, and the wait for them would leave the disks idle.
CALLERS_AWAITED_MAX: Final = 32
# Callers that did not come back in time are not waited for again so soon.
PAUSE_AFTER_MISS_S: Final = 0.1


class Leadership:
    """The leader's duties of one node. Only the engine's thread."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._led_term = 0
        self._commit_told = self._commit_seen = self._last_sent = 0
        self._commit_due_s = 0.0
        self._forwarded_index = 0  # the newest entry with a command of a follower's caller
        self.awaits_callers = False  # nothing else matters for the moment
        self.quorum_until_s = 0.0  # the answers that are here already last so long
        self.listens_since_s = self._listened_s = -math.inf
        self._time = node.clocks.entry_time()
        self._grouping = Grouping(ENTRY_COMMANDS_MAX)

    def begin(self) -> None:
        """The node just became leader."""
        self.quorum_until_s = 0.0
        self._listened_s = -math.inf
        self._led_term = self._node.core.term
        self._time = self._node.clocks.entry_time()
        self._grouping = Grouping(ENTRY_COMMANDS_MAX)
        self._node.divergence.begin()
        self._node.locks.begin()

    def sync_time(self) -> None:
        """Let the next entry take the real time, however far that is ahead of the state's."""
        self._time = EntryTime()

    def forget_told(self) -> None:
        """Nobody has heard a commit index from this leader yet."""
        self._commit_told = self._commit_seen = 0

    def has_room(self) -> bool:
        """Whether another entry of commands may be in flight. After a start that takes a while no
        write enters the log whose outcome would come too late for its caller."""
        in_flight = self._node.log.entries[-1][1] - self._node.core.applied_index
        return in_flight < UNAPPLIED_ENTRIES_MAX and self.may_append()

    def notice_due_s(self) -> float:
        """When followers must hear the commit index at the latest; infinity when they have."""
        return self._commit_due_s if self._commit_told < self._commit_seen else math.inf

    def check_quorum(self) -> None:
        """Steps down when no majority of voters has answered for an election timeout: before
        anything new is appended, so that a write is refused and not of unknown outcome."""
        node = self._node
        now = node.clock.monotonic_s()
        if now < self.quorum_until_s:
            return
        if not node.has_quorum():
            node.lose_leadership("this node led, but heard no majority of voters any more")
        else:
            within_s = node.timing.election_timeout_s
            heard_s = node.replication.quorum_heard_s(node.configuration, node.member_id)
            self.quorum_until_s = heard_s + within_s

    def compose(self) -> None:
        """One entry from all proposals that wait (engine.md, step 4), unless more come soon."""
        node, now = self._node, self._node.clock.monotonic_s()
        if callers := node.proposals.untold:
            self._grouping.answered(now, callers, node.proposals.unsent)
        if not self.has_room() or self._hold(now) is not None:
            return
        commands = node.proposals.take(limits.ENTRY_BYTES - limits.ENTRY_OVERHEAD_BYTES)
        self._grouping.left()
        if now < node.locks.opens_s:
            commands = node.locks.admitted(commands)
        if commands:
            index = self.append(commands, now)
            if node.proposals.took_forwarded:
                self._forwarded_index = index

    def append(self, commands: list[bytes], now: float) -> int:
        """The index of an entry of these commands; only while there is room."""
        node = self._node
        time_ms = self._time.next_ms(node.clocks.real_ms(), now, node.machine.time_ms)
        return node.core.append(_REGULAR + codec.pack([time_ms, commands]))

    def _hold(self, now: float) -> Hold | None:
        node = self._node
        if node.is_only_voter() or node.proposals.fill_entry():
            return None  # nobody is asked, or nothing would be gained
        under_way = node.log.entries[-1][1] > node.core.commit_index
        return self._grouping.hold(now, node.proposals.unsent, under_way=under_way)

    def next_entry_s(self, now: float) -> float:
        """Seconds until the next entry may have to be composed; infinity while nobody is awaited.
        Arranges that what is submitted until then wakes the engine when it is enough."""
        proposals = self._node.proposals
        self.awaits_callers = False
        if not (proposals.unsent or self._grouping.awaits_callers) or not self.has_room():
            return math.inf
        if (hold := self._hold(now)) is not None:
            # An entry that is under way may be committed by the next answer.
            is_done = self._node.log.entries[-1][1] == self._node.core.commit_index
            self.awaits_callers = is_done and self._grouping.awaits_callers
            return hold.until_s - now if proposals.let_gather(hold.enough) else 0.0
        return 0.0

    def calm(self) -> int:
        """How many heartbeats become one: a leader alone tells nobody, and followers that wait for
        nothing need fewer. An idle node shall cost nothing."""
        node = self._node
        if not node.leading or node.proposals.anything_waiting:
            return 1
        return 2 if node.replication.followers else 5

    def lead(self, now: float, *, due: bool) -> None:
        """One turn of a leader; `due` when it is time for heartbeats."""
        node = self._node
        if now - self._listened_s > node.timing.election_timeout_s:
            self.listens_since_s = now  # one that was stopped has missed what others said
        self._listened_s = now
        reading = False
        if self.knows_commits():
            reading = node.reads.register(node.core.commit_index, node.replication.seq)
        if due and node.machine.leases:
            node.locks.work(now)
        tell = due or reading or self._tells_commit(now)
        node.replication.send_all(node.connected, heartbeat=tell)
        node.flush()  # at once: the followers sync while this node does the rest
        if node.reads.awaits_quorum:
            self._confirm_reads()
        node.changes.work(now)
        wanted = node.replication.needs_snapshot & node.connected
        node.sender.work(wanted, node.log.dump, node.core.term)
        if due:
            node.replication.note_held()
            if self.shows_commits():
                node.freshness.led(now)
            self._change_membership(now)
            if self.may_append():
                node.divergence.lead(now)

    def _tells_commit(self, now: float) -> bool:
        """Whether followers shall hear the commit index in a message of its own: they apply, and
        answer their waiting calls, only then. The next entry carries it too, so without anybody
        who waits there it may take a moment."""
        node = self._node
        commit, last = node.core.commit_index, node.log.entries[-1][1]
        carried, self._last_sent = last > self._last_sent, last
        if commit == self._commit_told:
            return False
        if self._commit_seen < commit:
            self._commit_seen, self._commit_due_s = commit, now + COMMIT_NOTICE_DELAY_S
        waits = self._commit_told < self._forwarded_index
        if not (waits or carried or now >= self._commit_due_s):
            return False
        self._commit_told = commit
        return True

    def _confirm_reads(self) -> None:
        node = self._node

        def answer(member_id: str, number: int, index: int) -> None:
            node.send(member_id, ["readok", number, index])

        node.reads.confirm(node.replication.quorum_seq(node.configuration, node.member_id), answer)
        node.reads.applied(node.core.applied_index)

    def _missing(self, now: float) -> frozenset[str]:
        """The members that said nothing for long, while this leader listened all the time."""
        node = self._node
        since_s, longest_s = self.listens_since_s, node.timing.missing_s
        return frozenset(
            member_id
            for member_id in node.replication.followers
            if now - max(since_s, node.heard.get(member_id, since_s)) >= longest_s
        )

    def _change_membership(self, now: float) -> None:
        node = self._node
        missing = self._missing(now)
        if not self.may_append() or node.configurations.newest_index > node.core.commit_index:
            return  # one change at a time (row 1)
        change = next_change(
            node.configuration,
            node.candidates,
            node.replication.caught_up(),
            alive(node),
            missing,
            node.log.entries[-1][1] + 1,
        )
        if change is not None:
            self.append_configuration(change)

    def append_configuration(self, configuration: Configuration) -> None:
        """The next configuration; it counts from now on, committed or not."""
        self._node.core.append(bytes([guard.MEMBERSHIP]) + configuration.encode())

    def may_append(self) -> bool:
        """Whether anything new may enter the log: not while another voter is to take over."""
        return self.knows_commits() and self._node.changes.transfer is None

    def shows_commits(self) -> bool:
        """Whether the machine here has all that is committed: after a start that takes a while."""
        return (
            self.knows_commits() and self._node.core.applied_index >= self._node.core.commit_index
        )

    def knows_commits(self) -> bool:
        """Whether the leader's own no-op is committed: before, nobody knows what the entries of
        earlier terms will become."""
        node = self._node
        noop = node.core.noop_index
        return (
            self._led_term == node.core.term
            and noop is not None
            and (node.core.commit_index >= noop)
        )


class Hold(NamedTuple):
    """The writes that wait shall wait until then, or until there are `enough`."""

    until_s: float
    enough: int


@dataclass(slots=True)
class Grouping:
    """When a leader composes its next entry. Seconds are monotonic, counts are of writes; an entry
    takes at most `most` of them, and so many are never held back.

    An entry costs the same whatever is in it: a message to each follower and a sync on each disk.
    So writes that come close together share one ("group commit"). What comes while an entry is
    under way waits for its commit, and callers that were just answered get a moment to come back.
    Together these waits end two milliseconds after a write was first seen, and none delays a write
    that comes alone.
    """

    most: int
    _expected: int = 0  # writes, once all callers that were answered have come back
    _return_until_s: float = 0.0
    _rest_until_s: float = 0.0
    _since_s: float | None = None  # when the oldest write that waits was first seen

    def answered(self, now_s: float, callers: int, unsent: int) -> None:
        """So many callers in this process are told their outcome, while `unsent` writes wait."""
        if now_s >= self._rest_until_s:
            self._expected = min(unsent + callers, CALLERS_AWAITED_MAX)
            self._return_until_s = now_s + CALLERS_WAIT_S

    def hold(self, now_s: float, unsent: int, *, under_way: bool) -> Hold | None:
        """Looks what `unsent` writes wait for; None: they shall leave now. `under_way`: an entry
        was sent and is not committed. None at all are held too while callers may come back."""
        if unsent and self._since_s is None:
            self._since_s = now_s
        since_s = math.inf if self._since_s is None else self._since_s
        if unsent < self._expected:
            until_s = min(self._return_until_s, since_s + COMMIT_WAIT_S + CALLERS_WAIT_S)
            if now_s < until_s:
                return Hold(until_s, self._expected)
            self._expected = 0
            if now_s >= self._return_until_s:
                self._rest_until_s = now_s + PAUSE_AFTER_MISS_S
        if under_way and 0 < unsent < self.most and now_s < since_s + COMMIT_WAIT_S:
            return Hold(since_s + COMMIT_WAIT_S, self.most)
        return None

    @property
    def awaits_callers(self) -> bool:
        """Whether callers who were just told may come back."""
        return self._expected > 0

    def left(self) -> None:
        """The writes that waited are in an entry."""
        self._expected, self._since_s = 0, None
