"""Decide how a node reacts to the other nodes that it meets, outside of Raft itself.

One pure function covers bootstrapping a cluster, joining one or abandoning that, querying peers
before voting, suspending for a newer generation and resuming, leaving an old generation, and
split-brain conflicts ("contested") after a restore. The rules are in
docs/internals/generations.md and under "First start" in docs/explanation/guarantees.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Final, NamedTuple

from ...base.deferred import dataclass
from ..datadir.header import parse_header
from ..members.membership import Configuration
from ..network.handshake import Hello, Relation, extends_lineage

PEERS_WAIT_S: Final = 5.0
PARENT_VOTERS_WAIT_S: Final = 2.0
LEAVE_AFTER_NO_QUORUM_S: Final = 30.0
NEWER_GONE_AFTER_S: Final = 30.0
ABANDON_JOIN_AFTER_S: Final = 10.0
HELLO_VALID_S: Final = 3.0  # An older hello may come from a node that is gone.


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
    REQUERY = "requery"  # Reconnect, to learn whether the peers still have a quorum.
    ABANDON = "abandon"  # No leader can add this node, so it becomes empty again.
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
        """Check whether this node may join the generation described by `hello` (rule 8)."""
        restore_ids = {restore_id for _, restore_id in hello.lineage}
        if self.yielded and self.restore_id in restore_ids:
            return False
        return self.followed in restore_ids


class Hold(NamedTuple):
    """Why an empty node forms no cluster, and what ends the wait.

    The defaults describe a node that has just started. See recovery/automatic/rules.py for a node
    with `cluster.recover`, and node/founding_hold.py for any other.
    """

    reason: str = "it is looking for its cluster and for backups"
    hint: str = "no action is needed"

    @property
    def message(self) -> str:
        """The reason as a complete message."""
        return f"this node has no state yet: {self.reason}"

    @property
    def is_routine(self) -> bool:
        """Whether a clean deploy passes through this hold, so that it deserves no warning."""
        return self in (Hold(), JOINING_PEERS, RESTORING)


JOINING_PEERS: Final = Hold(
    "it is joining the cluster of its peers", "heroctl status shows their state"
)
RESTORING: Final = Hold("it is reading the latest state from the backups")


@dataclass(frozen=True, slots=True)
class JoinProgress:
    """How far a node with `cluster.recover` has come since it adopted a cluster's header."""

    is_member: bool  # A founder is a member although its log is empty.
    has_entries: bool  # Its log has an entry or a Raft snapshot, or is known to have had one.
    has_voted: bool
    has_left_cluster: bool  # It has quarantined the data of an earlier generation.
    since_leader_s: float  # This is at most the time since the generation was opened.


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
    is_holding: bool = False  # The node is empty, and has the `Hold` of `recover`.
    join: JoinProgress | None = None  # Set only with `cluster.recover`, until the join is final.


WAIT: Final = GenerationStep(StepKind.WAIT)


def decide_next_step(situation: RuleInputs) -> GenerationStep:
    """Return the step that a node with these inputs should take next.

    The first rule that applies wins. A node in a serving quorum never gives way to a newer
    generation, so that a trial restore cannot end a healthy cluster (rule 5).
    """
    if not situation.local.cluster_id:
        return _decide_join_or_bootstrap(situation)
    if removed := _get_recent_hellos(situation, Relation.REMOVED):
        return GenerationStep(StepKind.REMOVED, removed[0])
    newer = _find_newer_generation(situation)
    if newer and situation.suspended and not _has_quorum_without_this_node(situation):
        return _decide_whether_to_leave_generation(situation, newer)
    if situation.local.contested:
        return WAIT  # Only an operator can end a conflict.
    # Without the grace period, a restore that is seen during an election would suspend every node.
    has_lost_quorum = situation.since_quorum_s >= situation.leader_change_grace_s
    if newer and not situation.suspended and has_lost_quorum:
        if not situation.voting and not _is_peer_check_complete(situation):
            return WAIT  # The remaining peers may have a quorum of this generation.
        return GenerationStep(StepKind.SUSPEND, newer)
    if rival := find_conflicting_node(situation):
        return GenerationStep(StepKind.CONTEST, rival)
    contested = _find_contested_peer(situation)
    if situation.suspended:
        if contested or _may_be_superseded(situation):
            return WAIT
        # Otherwise one encounter with an abandoned restore would cost the cluster this member.
        return GenerationStep(StepKind.RESUME)
    if contested:
        return GenerationStep(StepKind.SUSPEND, contested)
    if not situation.voting and _is_peer_check_complete(situation):
        return GenerationStep(StepKind.VOTE)
    return _decide_whether_to_abandon_join(situation)


def is_join_final(join: JoinProgress) -> bool:
    """Check whether a cluster may rely on this node, which must then never become empty again."""
    return join.is_member or join.has_entries or join.has_voted or join.has_left_cluster


def _decide_whether_to_abandon_join(situation: RuleInputs) -> GenerationStep:
    """Decide whether the cluster has ended before this node got any of its state.

    After a quick rolling deploy on temporary disks, all nodes would otherwise wait for a leader
    forever, instead of restoring the backups.
    """
    join = situation.join
    if join is None or is_join_final(join) or not situation.voting:
        return WAIT
    timeout_s = max(ABANDON_JOIN_AFTER_S, 2 * situation.leader_change_grace_s)
    quorum_ages_s = [
        seen.age_s
        for seen in situation.observations
        if seen.relation is Relation.PEER and seen.hello.has_quorum
    ]
    since_quorum_seen_s = min([join.since_leader_s, *quorum_ages_s])
    if since_quorum_seen_s >= timeout_s:
        return GenerationStep(StepKind.ABANDON)
    # Peers send a hello only when they connect, and a healthy leader ignores this node until the
    # member that it replaces has been missing for a while.
    if min(since_quorum_seen_s, situation.since_queried_s) >= timeout_s / 2:
        return GenerationStep(StepKind.REQUERY)
    return WAIT


def list_hosts_without_quorum(situation: RuleInputs) -> list[Hello]:
    """Return the nodes of the newest generation that an empty node has met, if none can add it."""
    hosts = _list_joinable_hosts(situation)
    longest = max((len(host.lineage) for host in hosts), default=0)
    newest = [host for host in hosts if len(host.lineage) == longest]
    own_id = situation.local.member_id
    # A new cluster gets its first quorum only when its founders join.
    if any(h.has_quorum or own_id in parse_header(h.header).members.members for h in newest):
        return []
    return newest


def find_conflicting_node(situation: RuleInputs) -> Hello | None:
    """Return a node whose cluster competes with this newly restored one, or None.

    Such a node either still has a quorum in the cluster from before the restore, or comes from an
    independent restore. This is checked for as long as the generation is unconfirmed, because the
    old nodes may start after the restored one. See rules 3, 6 and 7 in
    docs/internals/generations.md.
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
    is_direct_parent = older_node.lineage == situation.local.lineage[:-1]
    return is_direct_parent or not parents or older_node.member_id in parents


def _get_recent_hellos(
    situation: RuleInputs, *relations: Relation, within_s: float = HELLO_VALID_S
) -> list[Hello]:
    hellos = [
        observation.hello
        for observation in situation.observations
        if observation.relation in relations and observation.age_s <= within_s
    ]
    return sorted(hellos, key=lambda hello: (hello.member_id, hello.lineage))


def _list_joinable_hosts(situation: RuleInputs) -> list[Hello]:
    left = situation.left
    hosts = [h for h in _get_recent_hellos(situation, Relation.HOST) if not h.suspended]
    if left is not None:
        hosts = [h for h in hosts if left.allows_joining(h)]
    return hosts


def _decide_join_or_bootstrap(situation: RuleInputs) -> GenerationStep:
    if situation.is_holding and list_hosts_without_quorum(situation):
        return WAIT  # If those nodes lose their disks too, only empty nodes restore the backups.
    if hosts := _list_joinable_hosts(situation):
        newest = max(hosts, key=lambda h: len(h.lineage))
        if newest.is_too_old:
            return WAIT  # It could not add this node.
        # If the generations have forked, join neither and let an operator decide (rule 7).
        if all(extends_lineage(newest.lineage, h.lineage) for h in hosts):
            return GenerationStep(StepKind.ADOPT, newest)
        return WAIT
    return _decide_bootstrap(situation)


def _decide_bootstrap(situation: RuleInputs) -> GenerationStep:
    """Bootstrap only if all expected nodes are present and none has ever held data.

    Open queries must finish first, because a node that has not responded yet may already have the
    cluster. Otherwise a node with a lost disk would form an empty cluster beside its live peers.
    """
    local = situation.local
    if local.expect <= 0 or not _is_peer_check_complete(situation):
        return WAIT
    empty = _get_recent_hellos(situation, Relation.BOTH_EMPTY)
    if any(hello.left for hello in [local, *empty]):
        # These nodes left for a restored one. If that has died, its data still exists (rule 8).
        return WAIT
    if local.expect == 1:
        # If several nodes would each bootstrap alone, one does and the others join it.
        rivals = [hello for hello in empty if hello.expect == 1]
        return GenerationStep(StepKind.BOOTSTRAP) if _has_lowest_id(local, rivals) else WAIT
    are_all_present = len(empty) == local.expect - 1
    all_agree = all(hello.expect == local.expect for hello in empty)
    if are_all_present and all_agree and _has_lowest_id(local, empty):
        return GenerationStep(StepKind.BOOTSTRAP, others=tuple(empty))
    return WAIT


def _has_lowest_id(local: Hello, others: Iterable[Hello]) -> bool:
    return all(local.member_id < other.member_id for other in others)


def _find_newer_generation(situation: RuleInputs) -> Hello | None:
    """Return the active node with the longest lineage that extends this node's, or None."""
    active = [h for h in _get_recent_hellos(situation, Relation.NEWER) if not h.suspended]
    return max(active, key=lambda h: len(h.lineage), default=None)


def _may_be_superseded(situation: RuleInputs) -> bool:
    """Check whether a newer generation may still return, while this node's own has no quorum."""
    recent = _get_recent_hellos(situation, Relation.NEWER, within_s=NEWER_GONE_AFTER_S)
    is_newer_active = any(not hello.suspended for hello in recent)
    return is_newer_active and not _has_quorum_without_this_node(situation)


def _has_quorum_without_this_node(situation: RuleInputs) -> bool:
    return any(
        h.has_quorum and not h.suspended for h in _get_recent_hellos(situation, *_SAME_GENERATION)
    )


def _find_contested_peer(situation: RuleInputs) -> Hello | None:
    if situation.confirmed:
        return None
    return next((h for h in _get_recent_hellos(situation, *_SAME_GENERATION) if h.contested), None)


_SAME_GENERATION: Final = (Relation.PEER, Relation.SUSPENDED_PEER)


def _decide_whether_to_leave_generation(situation: RuleInputs, newer_node: Hello) -> GenerationStep:
    """Decide whether a suspended node should leave its cluster for the restored one.

    Unlike a suspension, leaving is permanent, and counts toward the restore's confirmation.
    """
    if situation.since_quorum_s < LEAVE_AFTER_NO_QUORUM_S:
        return WAIT
    if situation.has_unanswered_queries and situation.since_queried_s < PEERS_WAIT_S:
        return WAIT  # A node that has not responded yet may belong to a fork.
    if not _extends_all_lineages(newer_node, _get_recent_hellos(situation, Relation.NEWER)):
        return WAIT  # Follow neither side of a fork (rule 7).
    voters = situation.configuration.voters
    same_generation = _get_recent_hellos(situation, *_SAME_GENERATION)
    if any(h.member_id in voters and not h.suspended for h in same_generation):
        return WAIT  # All reachable voters must be suspended before any of them leaves (rule 4).
    if situation.local.member_id in dict(newer_node.removed):
        # Leaving gives a node a new member id, under which a removed one would vote again.
        return GenerationStep(StepKind.REMOVED, newer_node)
    return GenerationStep(StepKind.LEAVE, newer_node)


def _extends_all_lineages(newest: Hello, others: Iterable[Hello]) -> bool:
    return all(extends_lineage(newest.lineage, h.lineage) for h in others)


def _is_peer_check_complete(situation: RuleInputs) -> bool:
    if not situation.has_unanswered_queries:
        return True
    # A majority that was alive before may only be partitioned now, so its silence proves nothing.
    if situation.was_contested and not situation.confirmed:
        return False
    is_restored = bool(situation.parent_voters) or not situation.confirmed
    wait_s = PARENT_VOTERS_WAIT_S if is_restored else PEERS_WAIT_S
    return situation.since_queried_s >= wait_s
