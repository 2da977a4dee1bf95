"""What a leader does for operators: hand over to another voter, remove a member, tell who is there;
and it remembers which catalogued nodes it heard.

Leader transfer is that of the Raft thesis (3.10): nothing new is appended until the target has
everything, then the target campaigns at once, without asking whether it may. One that does not
happen within an election timeout is given up, and the leader goes on.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from .. import limits
from ..errors import CommandRejected, HeroctlError, NotApplied, Overloaded, RecoveryError
from .admin_requests import ORDER_TIMEOUT_S, Members, encode
from .interface import SYNC_TIME, Heard, Member, Order
from .members.membership import CERTIFICATE
from .members.roster import alive

if TYPE_CHECKING:
    from .node import RaftNode

_ORDERS_MAX: Final = 256
_FORGOTTEN_S: Final = 3600.0


@dataclass(slots=True)
class Transfer:
    """A change of leader under way."""

    target: str
    until_s: float
    told: bool = False


@dataclass(slots=True)
class Task:
    """One order that this leader carries out. `answer` takes what `leader_orders.encode` gives."""

    order: Order
    member: str
    answer: Callable[[bytes], object]
    until_s: float
    index: int = 0  # of the entry that does it
    transfer: Transfer | None = None


class Changes:
    """The orders at one leader. Only the engine's thread."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._tasks: list[Task] = []
        self.transfer: Transfer | None = None
        self._heard: dict[str, float] = {}  # when, of each catalogued node

    def begin(self, order: Order, member: str, answer: Callable[[bytes], object]) -> None:
        """Takes an order; the answer comes later, or never when this node stops leading."""
        if len(self._tasks) >= _ORDERS_MAX:
            answer(encode(Overloaded(f"{_ORDERS_MAX} orders are waiting already")))
            return
        until_s = self._node.clock.monotonic_s() + ORDER_TIMEOUT_S
        self._tasks.append(Task(order, member, answer, until_s))

    def forget(self) -> None:
        """This node leads no more: the next leader is asked."""
        self._tasks.clear()
        self._heard.clear()
        self.transfer = None

    def work(self, now: float) -> None:
        """Goes on with everything that is under way."""
        self._go_on_with_transfer(now)
        self._tasks = [task for task in self._tasks if now < task.until_s]  # nobody waits longer
        for task in list(self._tasks):
            try:
                outcome = self._go_on(task)
            except HeroctlError as error:
                self._end(task, error)
            else:
                if outcome is not None:
                    self._end(task, outcome)

    def _end(self, task: Task, outcome: Members | Heard | HeroctlError) -> None:
        self._tasks.remove(task)
        task.answer(encode(outcome))

    def _go_on(self, task: Task) -> Members | Heard | None:
        """The outcome once there is one; a HeroctlError for what cannot be done."""
        if task.order is Order.MEMBERS:
            if task.member == SYNC_TIME:
                self._node.leadership.sync_time()
            return self._node.members()
        if task.order is Order.HEARTBEAT:
            return self._hear(task.member)
        if task.order is Order.REMOVE:
            return self._remove(task)
        return self._hand_over(task)

    def _hear(self, name: str) -> Heard:
        """Notes that a catalogued node lives; without a name, tells who was heard."""
        now = self._node.clock.monotonic_s()
        listens_s = now - self._node.leadership.listens_since_s
        if not name:
            return Heard({name: now - at_s for name, at_s in self._heard.items()}, listens_s)
        if name not in self._heard and len(self._heard) >= limits.NODES_HEARD:
            # Those that are gone make room.
            self._heard = {n: at_s for n, at_s in self._heard.items() if now - at_s < _FORGOTTEN_S}
            if len(self._heard) >= limits.NODES_HEARD:
                raise Overloaded(f"{limits.NODES_HEARD} nodes send heartbeats already")
        self._heard[name] = now
        return Heard({}, listens_s)

    # -- leader transfer

    def _hand_over(self, task: Task) -> Members | None:
        """Begins a transfer; when it has worked, the next leader is the answer."""
        node = self._node
        if task.transfer is None:
            target = self._target(task.member)
            if target == node.member_id:
                return self._shown(target)
            if self.transfer is None:
                self.transfer = Transfer(target, self._patience_s())
            task.transfer = self.transfer
        elif self.transfer is not task.transfer:
            spec = node.configuration.members.get(task.transfer.target)
            name = spec.name if spec else "the member, now removed,"
            raise NotApplied(
                f"{name} did not take over within {node.timing.election_timeout_s:g} s",
                hint="heroctl cluster members shows which voters answer and how far they are",
            )
        return None

    def _patience_s(self) -> float:
        return self._node.clock.monotonic_s() + self._node.timing.election_timeout_s

    def _target(self, asked: str) -> str:
        """The voter that shall lead: the one that is asked for, or the most caught-up one."""
        node = self._node
        others = self._answering() - {node.member_id}
        if not asked:
            if not others:
                raise RecoveryError(
                    "no other voter answers", hint="start another node first, then hand over"
                )
            return max(sorted(others), key=node.core.match_index)
        found = self._found(asked)
        if found != node.member_id and found not in others:
            voter = node.configuration.members[found].voter
            what = "does not answer" if voter else "is a learner"
            raise RecoveryError(
                f"{asked} {what}, so it cannot lead", hint="heroctl cluster members shows who can"
            )
        return found

    def _go_on_with_transfer(self, now: float) -> None:
        node, transfer = self._node, self.transfer
        if transfer is None:
            return
        if now >= transfer.until_s or transfer.target not in node.connected:
            self.transfer = None  # this node leads on
            return
        last = node.log.entries[-1][1]
        # All that is in flight is committed first, so that its writers hear of it from here.
        ready = node.core.commit_index == last == node.core.match_index(transfer.target)
        if ready and not transfer.told:
            transfer.told = True
            node.send(transfer.target, ["timeout", node.core.term])

    # -- removal

    def _remove(self, task: Task) -> Members | None:
        """The member that is gone, once its removal is committed."""
        node = self._node
        if node.configurations.newest_index > node.core.commit_index or self.transfer is not None:
            return None  # one change at a time (row 1)
        if not node.leadership.may_append():
            return None
        configuration, name = node.configuration, task.member.removeprefix(CERTIFICATE)
        is_gone = configuration.find(name) is None and task.member in configuration.removed
        if task.index or (is_gone and name == task.member):
            return ()
        if is_gone:  # it may have had another one since
            task.index = node.log.entries[-1][1] + 1
            removed = {**configuration.removed, task.member: node.clocks.real_ms() // 1000}
            node.leadership.append_configuration(replace(configuration, removed=removed))
            return None
        member_id = self._found(name)
        self._refuse_loss_of_quorum(member_id)
        if member_id == node.member_id:
            self.transfer = Transfer(self._target(""), self._patience_s())
            return None  # the next leader removes this one
        task.index = node.log.entries[-1][1] + 1
        revoked_s = None if name == task.member else node.clocks.real_ms() // 1000
        after = configuration.without(member_id, task.index, revoked_s=revoked_s)
        node.leadership.append_configuration(after)
        return None

    def _refuse_loss_of_quorum(self, member_id: str) -> None:
        node = self._node
        configuration = node.configuration
        if not configuration.members[member_id].voter:
            return
        name = configuration.members[member_id].name
        rest = configuration.without(member_id, 0)
        if not rest.voters:
            raise RecoveryError(
                f"{name} is the last voter, so it cannot be removed",
                hint="to end a cluster stop its node and move the data folder away",
            )
        if not rest.is_quorum(self._answering()):
            silent = sorted(configuration.members[m].name for m in rest.voters - self._answering())
            raise RecoveryError(
                f"without {name} there would be no quorum: {', '.join(silent)} does not answer",
                hint=f"start {silent[0]} first, or remove it first if it is lost",
            )

    # -- both

    def _answering(self) -> frozenset[str]:
        """The voters that answered lately, this node included."""
        return self._node.configuration.voters & alive(self._node)

    def _found(self, name_or_id: str) -> str:
        found = self._node.configuration.find(name_or_id)
        if found is None:
            raise CommandRejected(
                "not_found",
                f"{name_or_id} is no member",
                hint="heroctl cluster members shows names and ids",
            )
        return found

    def _shown(self, member_id: str) -> tuple[Member, ...]:
        return tuple(m for m in self._node.members() if m.member_id == member_id)
