"""Decide how a node reacts to the other nodes that it meets, outside of Raft itself.

One pure function covers bootstrapping a cluster, joining one, querying peers before voting,
suspending for a newer generation and resuming, leaving an old generation, and split-brain conflicts
("contested") after a restore. The rules are in docs/explanation/generations.md and under "First
start" in docs/explanation/guarantees.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple

from ..members.membership import Configuration
from ..network.handshake import Hello, Relation, extends_lineage

PEERS_WAIT_S: Final = 5.0
PARENT_VOTERS_WAIT_S: Final = 2.0
LEAVE_AFTER_NO_QUORUM_S: Final = 30.0
NEWER_GONE_AFTER_S: Final = 30.0
HELLO_VALID_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class PeerObservation:
    """Another node's last hello, its relation to this node and its age in seconds."""

    hello: Hello
    relation: Relation
    age_s: float


class StepKind(Enum):
    """The action that a node should take next."""

    WAIT = "wait"
    BOOTSTRAP = "found"  # Create the cluster id and the first configuration.
    ADOPT = "adopt"  # Adopt the header of `peer`.
    VOTE = "vote"  # The startup check of the peers is complete.
    SUSPEND = "suspend"  # `peer` has a newer generation or is contested.
    RESUME = "take_part"  # The reason for the suspension is gone.
    LEAVE = "leave"  # Quarantine the old generation and join `peer`.
    CONTEST = "contest"  # `peer` belongs to a live parent generation or to a fork.
    REMOVED = "removed"  # `peer` reports that this node is no longer a member.


class GenerationStep(NamedTuple):
    """An action and the peer that caused it."""

    kind: StepKind
    peer: Hello | None = None
    others: tuple[Hello, ...] = ()  # The other founding members of a new cluster.


class DepartureRecord(NamedTuple):
    """A node's record of the generation (Raft history) it left and the one it must join.

    Attributes:
        restore_id: The id of the generation that the node left.
        followed: The id of the generation that the node must join.
        yielded: Whether an operator made the node leave. If so, the node never joins a descendant
            of the generation that it left.
    """

    restore_id: str
    followed: str
    yielded: bool = False

    def allows_joining(self, hello: Hello) -> bool:
        """Check whether this node may join the generation described by `hello`."""
        restore_ids = {restore_id for _, restore_id in hello.lineage}
        return self.followed in restore_ids and not (
            self.yielded and self.restore_id in restore_ids
        )


class Hold(NamedTuple):
    """Why an empty node with `cluster.recover` forms no cluster, and what ends the wait.

    The defaults describe a node that has just started. See recovery/automatic/rules.py.
    """

    reason: str = "it is looking for its cluster and for backups"
    hint: str = "no action is needed"

    @property
    def message(self) -> str:
        """The reason as a complete message."""
        return f"this node has no state yet: {self.reason}"


@dataclass(frozen=True, slots=True)
class RuleInputs:
    """The inputs of `decide_next_step`. Times are in seconds."""

    local: Hello
    observations: tuple[PeerObservation, ...]
    has_unanswered_queries: bool  # Some known address has neither responded nor refused yet.
    since_queried_s: float
    voting: bool
    suspended: bool
    since_quorum_s: float  # Time since this process was last in a quorum; infinite if never.
    configuration: Configuration
    leader_change_grace_s: float = 5.0  # A shorter loss of quorum counts as a leader change.
    parent_voters: frozenset[str] = frozenset()  # Set for a restored generation, if known.
    confirmed: bool = True  # No older generation can commit any more.
    was_contested: bool = False  # The node was contested before this start.
    left: DepartureRecord | None = None  # Set only for an empty node.


WAIT: Final = GenerationStep(StepKind.WAIT)


def decide_next_step(situation: RuleInputs) -> GenerationStep:
    """Return the step that a node with these inputs should take next."""
    if not situation.local.cluster_id:
        return _decide_join_or_bootstrap(situation)
    if removed := _get_recent_hellos(situation, Relation.REMOVED):
        return GenerationStep(StepKind.REMOVED, removed[0])
    newer = _find_newer_generation(situation)
    if newer and situation.suspended and not _has_quorum_without_this_node(situation):
        return _decide_whether_to_leave_generation(situation, newer)
    if situation.local.contested:
        return WAIT  # Only an operator can end a conflict.
    if (
        newer
        and not situation.suspended
        and situation.since_quorum_s >= situation.leader_change_grace_s
    ):
        # Wait for the remaining peers, because a quorum of this generation takes precedence (rule
        # 5).
        is_allowed = situation.voting or _is_peer_check_complete(situation)
        return GenerationStep(StepKind.SUSPEND, newer) if is_allowed else WAIT
    if rival := find_conflicting_node(situation):
        return GenerationStep(StepKind.CONTEST, rival)
    contested = _find_contested_peer(situation)
    if situation.suspended:
        stays_suspended = contested or (
            _saw_newer_generation_recently(situation)
            and not _has_quorum_without_this_node(situation)
        )
        return WAIT if stays_suspended else GenerationStep(StepKind.RESUME)
    if contested:
        return GenerationStep(StepKind.SUSPEND, contested)
    if not situation.voting and _is_peer_check_complete(situation):
        return GenerationStep(StepKind.VOTE)
    return WAIT


def find_conflicting_node(situation: RuleInputs) -> Hello | None:
    """Return a node whose cluster competes with this newly restored one, or None.

    Such a node either still has a quorum in the cluster from before the restore, or comes from an
    independent restore. See rules 3, 6 and 7 in docs/explanation/generations.md.
    """
    if situation.confirmed:
        return None
    for hello in _get_recent_hellos(situation, Relation.OLDER):
        if hello.has_quorum and not hello.suspended and _must_be_fenced(situation, hello):
            return hello
    forks = _get_recent_hellos(situation, Relation.FORK)
    return next((h for h in forks if h.contested or not h.suspended), None)


def find_split_brain_node(situation: RuleInputs) -> Hello | None:
    """Return a node of another generation that also has a quorum, or None.

    No rule resolves such a split brain: either nodes that were declared destroyed are still alive,
    or neither generation yields.
    """
    if not situation.local.has_quorum:
        return None
    others = _get_recent_hellos(situation, Relation.NEWER, Relation.FORK)
    if situation.confirmed:
        others += _get_recent_hellos(situation, Relation.OLDER)
    return next((h for h in others if h.has_quorum and not h.suspended), None)


def _must_be_fenced(situation: RuleInputs, older_node: Hello) -> bool:
    """Check whether `older_node` belongs to a cluster that must stop after this restore.

    That applies to the cluster directly before the restore, and to each voter that the restore
    recorded. A restore into an empty directory records no voters, so it applies to every earlier
    cluster.
    """
    parents = situation.parent_voters
    direct = older_node.lineage == situation.local.lineage[:-1]
    return direct or not parents or older_node.member_id in parents


def _get_recent_hellos(
    situation: RuleInputs, *relations: Relation, within_s: float = HELLO_VALID_S
) -> list[Hello]:
    observations = [
        m for m in situation.observations if m.relation in relations and m.age_s <= within_s
    ]
    return [
        m.hello for m in sorted(observations, key=lambda m: (m.hello.member_id, m.hello.lineage))
    ]


def _decide_join_or_bootstrap(situation: RuleInputs) -> GenerationStep:
    left = situation.left
    hosts = [h for h in _get_recent_hellos(situation, Relation.HOST) if not h.suspended]
    if left is not None:
        hosts = [h for h in hosts if left.allows_joining(h)]
    if hosts:
        newest = max(hosts, key=lambda h: len(h.lineage))
        # If the generations have forked, join neither and let an operator decide (rule 7).
        if all(extends_lineage(newest.lineage, h.lineage) for h in hosts):
            return GenerationStep(StepKind.ADOPT, newest)
        return WAIT
    return _decide_bootstrap(situation)


def _decide_bootstrap(situation: RuleInputs) -> GenerationStep:
    """Bootstrap only if all expected nodes are present and none has ever held data.

    A node that left a generation proves that data exists. Open queries must finish first, because a
    node that has not responded yet may already have the cluster.
    """
    local, empty = situation.local, _get_recent_hellos(situation, Relation.BOTH_EMPTY)
    alone = local.expect == 1
    # If several nodes would each bootstrap alone, one does and the others join it.
    rivals = [h for h in empty if h.expect == 1] if alone else empty
    is_allowed = (
        local.expect > 0
        and _is_peer_check_complete(situation)
        and (alone or len(empty) == local.expect - 1)
        and not any(h.left for h in [local, *empty])
        and all(h.expect == local.expect and local.member_id < h.member_id for h in rivals)
    )
    return (
        GenerationStep(StepKind.BOOTSTRAP, others=() if alone else tuple(empty))
        if is_allowed
        else WAIT
    )


def _find_newer_generation(situation: RuleInputs) -> Hello | None:
    """Return the active node with the longest lineage that extends this node's, or None."""
    active = [h for h in _get_recent_hellos(situation, Relation.NEWER) if not h.suspended]
    return max(active, key=lambda h: len(h.lineage), default=None)


def _saw_newer_generation_recently(situation: RuleInputs) -> bool:
    """Check whether a newer generation was seen recently enough that it may return."""
    recent = _get_recent_hellos(situation, Relation.NEWER, within_s=NEWER_GONE_AFTER_S)
    return any(not h.suspended for h in recent)


def _has_quorum_without_this_node(situation: RuleInputs) -> bool:
    """Check whether this node's generation has a quorum without it."""
    return any(
        h.has_quorum and not h.suspended for h in _get_recent_hellos(situation, *_SAME_GENERATION)
    )


def _find_contested_peer(situation: RuleInputs) -> Hello | None:
    """Return a node of this cluster that reports a split-brain conflict, or None."""
    if situation.confirmed:
        return None
    return next((h for h in _get_recent_hellos(situation, *_SAME_GENERATION) if h.contested), None)


_SAME_GENERATION: Final = (Relation.PEER, Relation.SUSPENDED_PEER)


def _decide_whether_to_leave_generation(situation: RuleInputs, newer_node: Hello) -> GenerationStep:
    """Decide whether a suspended node should leave its cluster for the restored one."""
    if situation.since_quorum_s < LEAVE_AFTER_NO_QUORUM_S:
        return WAIT
    if situation.has_unanswered_queries and situation.since_queried_s < PEERS_WAIT_S:
        return WAIT  # A node that has not responded yet may belong to a fork.
    if not _extends_all_lineages(newer_node, _get_recent_hellos(situation, Relation.NEWER)):
        return WAIT  # Follow neither side of a fork (rule 7).
    voters = situation.configuration.voters
    same_generation = _get_recent_hellos(situation, *_SAME_GENERATION)
    if any(h.member_id in voters and not h.suspended for h in same_generation):
        return WAIT
    removed = situation.local.member_id in dict(newer_node.removed)
    return GenerationStep(StepKind.REMOVED if removed else StepKind.LEAVE, newer_node)


def _extends_all_lineages(newest: Hello, others: Iterable[Hello]) -> bool:
    return all(extends_lineage(newest.lineage, h.lineage) for h in others)


def _is_peer_check_complete(situation: RuleInputs) -> bool:
    if not situation.has_unanswered_queries:
        return True
    # Silence proves nothing if a live majority was seen before.
    if situation.was_contested and not situation.confirmed:
        return False
    restored = situation.parent_voters or not situation.confirmed
    limit = PARENT_VOTERS_WAIT_S if restored else PEERS_WAIT_S
    return situation.since_queried_s >= limit
