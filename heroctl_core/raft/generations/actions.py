"""Carry out a node's decisions about generations: bootstrap, join, suspend or leave.

raft/generations/rules.py makes the decisions, and this module applies them to the data directory
and the Raft node. Use it only from the engine thread. The rules are in docs/generations.md.
"""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

from ...errors import WrongKey
from ...version import __version__
from ..datadir.directory import DataFolder
from ..datadir.header import header_from
from ..members import compatibility
from ..members.membership import CERTIFICATE, EMPTY, Candidate
from ..members.reachability import Reachability
from ..network.authentication import Greeting
from ..network.handshake import Hello, Judgement, Relation
from ..node import RaftNode
from . import markers, messages, rules
from .messages import left_behind
from .neighbours import Neighbours, RaftSettings
from .rules import Do, Step

Decide = Callable[[rules.Situation], Step]

_IDLE_CHECK_EVERY_S: Final = 0.25
# A healthy cluster elects a new leader within this many election timeouts.
_LEADER_CHANGE_TIMEOUTS: Final = 5

log = logging.getLogger("heroctl.raft")


class Host(Protocol):
    """The part of the runtime that is needed to switch generations."""

    @property
    def node(self) -> RaftNode | None: ...
    def close_generation(self) -> None: ...
    def reopen(self) -> None: ...
    def hang_up(self) -> None: ...
    def drop(self, member_id: str) -> None: ...


class GenerationActions:
    """Applies the generation rules for one node, across all of its generations."""

    def __init__(
        self,
        host: Host,
        directory: DataFolder,
        settings: RaftSettings,
        address: str,
        decide: Decide = rules.decide,
    ) -> None:
        """Set up the node that other members reach at `address`.

        Only the simulator overrides `decide`.
        """
        self.host = host
        self.folder = directory
        self.settings = settings
        self._address = address
        self._decide = decide
        self._nonce = os.urandom(8).hex()
        self._queried_s = 0.0
        self._quorum_s = -math.inf
        self.was_contested = False
        self.neighbours = Neighbours()
        self.reachability = Reachability(settings, address)
        self.contested: str | None = None
        self._split_brain_warning: str | None = None
        self._is_new = False  # This node bootstrapped the cluster.
        self._removed: Mapping[str, int] = {}

    def begin(self, now_s: float) -> None:
        """Start querying all known addresses, which must precede voting in a generation."""
        self.contested = None
        self.was_contested = self.folder.mark("contested") is not None
        self._queried_s = now_s
        self._quorum_s = -math.inf
        if self.host.node is not None:
            compatibility.recall(self.folder, self.host.node.schemas, self.host.node.extensions)
            self.host.node.locks.opens_s = math.inf
        self.neighbours.ask(self.addresses())
        self.reachability.begin(now_s)

    def act(self, now_s: float) -> None:
        """Refresh the peer state, then decide on and execute the next step."""
        self.note_changes(now_s)
        peers = {peer.member_id: peer for peer in self.neighbours.of(Relation.PEER)}
        self.reachability.update(self.host.node, peers, now_s)
        situation = self.situation(now_s)
        self._report_split_brain(rules.split_of(situation))
        step = self._decide(situation)
        if step.do is not Do.WAIT:
            self._execute_step(step, now_s)

    def _report_split_brain(self, other: Hello | None) -> None:
        """Log a new split brain with `other`, which only an operator can resolve."""
        before, self._split_brain_warning = (
            self._split_brain_warning,
            None if other is None else messages.split(other),
        )
        if self._split_brain_warning not in (None, before):
            log.critical("%s", self._split_brain_warning)

    def note_changes(self, now_s: float) -> None:
        """Refresh what is known about the quorum and peers, without changing generation."""
        node = self.host.node
        if node is None:
            return
        # Before it votes, a node also hears other non-voting nodes, so only a leader proves a
        # quorum.
        serves = node.has_quorum() if node.may_vote else node.leader_id is not None
        if serves and node.suspended is None:
            self._quorum_s = now_s
        if node.locks.opens_s == math.inf and self.confirmed:
            node.locks.opens_s = markers.gives_locks_s(self.folder, now_s, node.time_ms())
        node.candidates = self.neighbours.candidates(node)
        if self._address:
            address = self._address if self.reachability.reaches_itself else ""
            own = Candidate(self.settings.node_name, address, __version__)
            node.candidates[node.member_id] = own
        if self.folder.mark("join") and node.member_id in node.configuration.members:
            self.folder.clear_mark("join")
        for member_id in node.removed.keys() & node.connected:
            self.host.drop(member_id)  # The handshake informs it when it reconnects.
        if node.removed is not self._removed:
            revoked = dict(node.removed.items() - self._removed.items())
            self._removed = node.removed
            for peer in self.neighbours.of(Relation.PEER):
                if CERTIFICATE + peer.name in revoked:
                    self.host.drop(peer.member_id)  # It connected before the revocation.
        node.schemas.update(self.neighbours.schemas())
        node.extensions.update(self.neighbours.extensions())
        others = node.configuration.members.keys() - {node.member_id}
        compatibility.keep(self.folder, others, node.schemas, node.extensions)
        self.neighbours.forget_old(now_s, node.connected, node.heard)

    def met(
        self, address: str | None, remote: Hello, judgement: Judgement, now_s: float
    ) -> Judgement:
        """Process another node's hello and return its relation to this node."""
        judgement = self.neighbours.met(address, remote, judgement, now_s)
        if judgement.relation is Relation.REFUSED:
            return judgement
        if remote.left:
            self.folder.note_left(remote.left)
        same_generation = judgement.relation in (Relation.PEER, Relation.ASIDE)
        if same_generation and self.host.node is not None:
            self.host.node.heard[remote.member_id] = now_s
        if same_generation and remote.confirmed and not self.confirmed:
            markers.confirm(self.folder, f"reported by node {remote.name}")
        return judgement

    def met_other_key(self, remote: Greeting) -> None:
        """Handle a dialed node that uses a different secrets key.

        The claim is unauthenticated, but an empty node has nothing to lose, and only addresses from
        its own configuration can make the claim.

        Raises:
            WrongKey: This node is empty and can never join that node's cluster with its key.
        """
        joinable = self.neighbours.of(Relation.HOST)
        if self.folder.header is None and remote.has_cluster and not joinable:
            raise WrongKey(
                f"cluster {remote.cluster_name} uses the secrets key {remote.key_id}, "
                f"but this node has {self.settings.key_id}",
                hint="give this node the cluster's key file (secrets.key_file)",
            )

    def addresses(self) -> set[str]:
        """Return the addresses of all nodes that this node should stay connected to."""
        known = self.neighbours.addresses(
            self.settings, self._address, self.host.node, self.folder.header
        )
        joining = self.folder.mark("join")
        return known | {str(joining["address"])} if joining else known

    def dialed(self, now_s: float) -> set[str]:
        """Return the peer addresses, plus this node's own address if it needs testing.

        The node dials itself when no peer connects, to see what the peers see. It also does so when
        its address has changed, because the cluster adopts a new address only if it leads here.
        """
        addresses, node = self.addresses(), self.host.node
        own = node.configuration.members.get(node.member_id) if node is not None else None
        has_moved = own is not None and own.address != self._address
        is_unreached = addresses and not self.reachability.is_reached(now_s)
        return (
            addresses | {self._address}
            if self._address and (has_moved or is_unreached)
            else addresses
        )

    @property
    def founds_alone(self) -> bool:
        """Whether this node bootstraps a single-node cluster when its directory is empty."""
        return self._bootstrap_expect == 1 and not self.settings.peers

    @property
    def _bootstrap_expect(self) -> int:
        is_to_join = self.folder.mark("join") or markers.promise(self.folder)
        return 0 if is_to_join else self.settings.expect

    @property
    def confirmed(self) -> bool:
        """Whether no older generation can commit any more.

        A node without a Raft listener always counts as confirmed, because no peer can reach it.
        """
        return self.settings.listen is None or markers.is_confirmed(self.folder)

    @property
    def has_decided(self) -> bool:
        """Whether the startup check of the peers has ended in voting or suspension."""
        node = self.host.node
        return node is not None and (node.may_vote or node.suspended is not None)

    @property
    def settled_s(self) -> float:
        """Seconds for which the generation rules need not run again if nothing happens.

        Evaluating them costs as much as the rest of an idle iteration.
        """
        node = self.host.node
        if node is None or not node.may_vote or node.leader_id is None:
            return 0.0
        return min(_IDLE_CHECK_EVERY_S, self.settings.election_timeout_s / 5)

    @property
    def warnings(self) -> tuple[str, ...]:
        """Generation and connectivity problems, each with advice for the operator."""
        own, header = (
            [self._split_brain_warning] if self._split_brain_warning else [],
            self.folder.header,
        )
        node = self.host.node
        if self.contested is not None:
            own.append(f"CONTESTED: {self.contested}")
        elif self.was_contested:
            own.append(messages.was_contested(self.neighbours.silent))
        elif header is not None and not self.confirmed:
            own.append(messages.unconfirmed(header, self.folder.parent_voters_left()))
        if left := markers.promise(self.folder):
            own.append(messages.waits(left))
        # Epoch 1 means that there has been no restore since.
        if self._is_new and node is not None and node.machine.epoch == 1:
            own += filter(None, [self.settings.old_backups])
        return (*own, *self.reachability.warnings, *self.neighbours.warnings)

    def hello(self) -> Hello:
        """Build the hello message that describes this node's current state."""
        directory, node, settings = self.folder, self.host.node, self.settings
        header = directory.header
        return Hello(
            cluster_name=settings.cluster_name,
            cluster_id=header.cluster_id if header else "",
            lineage=tuple((g.number, g.restore_id) for g in header.lineage) if header else (),
            member_id=directory.member_id,
            boot_nonce=self._nonce,
            name=settings.node_name,
            address=self._address,
            key_id=settings.key_id,
            expect=self._bootstrap_expect,
            has_quorum=node is not None and _is_in_quorum(node),
            suspended=node is not None and node.suspended is not None,
            left=directory.left_marks(),
            header=header.to_value() if header else {},
            confirmed=header is not None and self.confirmed,
            contested=self.contested is not None,
            removed=tuple(node.removed.items()) if node else (),
            members=tuple(m.address for m in node.configuration.members.values()) if node else (),
            extensions=tuple(
                (extension.name, extension.version) for extension in settings.extensions
            ),
        )

    def found(self, others: Sequence[Hello]) -> None:
        """Create generation 1 of a new cluster of this node and `others`."""
        members = {h.member_id: (h.name, h.address) for h in [self.hello(), *others]}
        self.folder.found(self.settings.cluster_name, members)
        log.info(
            "bootstrapped cluster %s with %d members", self.settings.cluster_name, len(members)
        )
        self._is_new = True
        if self.settings.old_backups:
            log.critical("%s", self.settings.old_backups)

    def situation(self, now_s: float) -> rules.Situation:
        """Collect the inputs for `rules.decide_next_step`."""
        node, header = self.host.node, self.folder.header
        return rules.Situation(
            mine=self.hello(),
            met=self.neighbours.seen(now_s),
            open_questions=self.neighbours.questions_open,
            since_asked_s=now_s - self._queried_s,
            voting=node is not None and node.may_vote,
            suspended=node is not None and node.suspended is not None,
            since_quorum_s=now_s - self._quorum_s,
            configuration=node.configuration if node else EMPTY,
            momentary_s=_LEADER_CHANGE_TIMEOUTS * self.settings.election_timeout_s,
            parent_voters=header.parent_voters if header else frozenset(),
            confirmed=self.confirmed,
            was_contested=self.was_contested,
            left=markers.promise(self.folder),
        )

    # -- Step execution

    def _execute_step(self, step: Step, now_s: float) -> None:
        match step, self.host.node:
            case Step(Do.FOUND), None:
                self.found(step.others)
                self.host.reopen()
            case Step(Do.ADOPT, Hello() as peer), None:
                self.folder.adopt(peer.header)
                log.info("joining cluster %s through %s", peer.cluster_name, peer.name)
                self.host.reopen()
            case Step(Do.VOTE), RaftNode() as node:
                self._start_voting(node)
            case Step(Do.SUSPEND, Hello() as peer), RaftNode() as node:
                self._suspend_node(node, peer, now_s)
            case Step(Do.TAKE_PART), _:
                log.warning("the newer generation is no longer active: this node is resuming")
                self.host.reopen()
                self._quorum_s = now_s  # Allow time to hear from the leader.
            case Step(Do.LEAVE, Hello() as peer), RaftNode() as node:
                self.leave(node, peer)
            case Step(Do.CONTEST, Hello() as peer), RaftNode() as node:
                self._enter_contested_state(node, peer)
            case Step(Do.REMOVED, Hello() as peer), _:
                self.folder.set_mark(
                    "removed", {"index": dict(peer.removed)[self.folder.member_id]}
                )
                self.folder.refuse_removed()
            case _, None if self.folder.header is not None:
                pass  # The disk is full, so the node stays closed until space is freed.
            case _, node:
                raise AssertionError(f"{step} cannot be executed with node {node}")

    def _start_voting(self, node: RaftNode) -> None:
        if self.was_contested:
            self.folder.clear_mark("contested")
            self.was_contested = False
        node.start_voting()

    def _suspend_node(self, node: RaftNode, peer: Hello, now_s: float) -> None:
        reason = (
            f"node {peer.name} of this generation is contested"
            if peer.contested
            else f"node {peer.name} serves the newer generation {peer.lineage[-1][0]}"
        )
        log.warning("%s: this node is suspended", reason)
        node.suspend(reason)
        self._queried_s = now_s
        self.neighbours.ask_ours(self.addresses())
        self.host.hang_up()  # The next handshake informs the peers.

    def _enter_contested_state(self, node: RaftNode, peer: Hello) -> None:
        header = self.folder.header
        assert header is not None
        self.contested = messages.why_contested(header, self.settings.node_name, peer)
        self.folder.set_mark("contested", {"reason": self.contested})
        log.critical("CONTESTED: %s", self.contested)
        node.suspend(self.contested)
        self.host.hang_up()

    def leave(self, node: RaftNode, peer: Hello, *, yielded: bool = False) -> str:
        """Quarantine this generation to join that of `peer`, and return a summary (rule 4).

        The steps are: write the marker, close the log, rename the directory and take a new member
        id. The node then joins like any empty node.
        """
        header = self.folder.header
        assert header is not None
        known = 0 if yielded else header_from(peer.header).known_index
        summary = left_behind(node.log.entries, known)
        number, restore_id = peer.lineage[-1]
        self.folder.set_mark(
            "left",
            {
                "generation": number,
                "restore_id": restore_id,
                "member_id": node.member_id,
                "yielded": yielded,
            },
        )
        self.host.close_generation()
        path = self.folder.quarantine_generation()
        text = (
            f"left generation {header.generation} for generation {number} of node {peer.name}; "
            f"data missing from the new generation is kept in {path}: "
            f"{summary or 'no commands in the log'}"
        )
        log.warning("%s", text)
        self.host.reopen()
        return text


def _is_in_quorum(node: RaftNode) -> bool:
    """Check whether this node is a voter in a reachable majority.

    A node that is only joining has an old configuration, and may reach a majority of it although
    the cluster has no quorum.
    """
    is_voter = node.member_id in node.configuration.voters
    return is_voter and node.may_vote and node.has_quorum()
