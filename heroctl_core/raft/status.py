"""The published status of the engine: made on its thread, read by any other."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

from ..base.clock import Clock
from ..errors import HeroctlError
from .generations.actions import GenerationActions
from .interface import Mode, RaftStatus
from .members.roster import alive
from .node import RaftNode
from .pysyncobj_adapter import CANDIDATE, LEADER


@dataclass(frozen=True, slots=True)
class Observed:
    """A status and when it was true (monotonic seconds)."""

    at_s: float
    value: RaftStatus

    @classmethod
    def at(cls, clock: Clock) -> Observed:
        """An engine that has no node to run yet, or none any more."""
        value = RaftStatus("", "starting", None, 0, 0, 0, 0, 0, Mode.STARTING, clock.time_ms(),
                           0.0, math.inf, "starting")  # fmt: skip
        return cls(clock.monotonic_s(), value)

    def status(self, clock: Clock) -> RaftStatus:
        """The status with its ages as of now."""
        age_s = clock.monotonic_s() - self.at_s
        value = self.value
        contact = 0.0 if value.role == "leader" and value.mode is not Mode.READ_ONLY else age_s
        return replace(value, tick_age_s=age_s, last_contact_s=value.last_contact_s + contact)


def observe(
    before: Observed,
    generations: GenerationActions,
    clock: Clock,
    *,
    problems: Sequence[HeroctlError],
    has_ended: bool,
    peers_cut_off: int,
) -> Observed:
    """What to publish now; the time of the mode is kept while the mode stays and is past.
    `problems` are those of the engine itself."""
    node, header, old = generations.host.node, generations.folder.header, before.value
    empty = Observed.at(clock)
    now_s, time_ms = empty.at_s, empty.value.mode_since_ms
    mode = Mode.READ_ONLY if has_ended or problems else _mode(node, now_s)
    value = replace(
        _of(node, empty) if node else replace(empty.value, commits=old.commits),
        member_id=generations.folder.member_id,
        role="stopped" if has_ended else _role(node),
        mode=mode,
        mode_since_ms=min(old.mode_since_ms, time_ms) if old.mode is mode else time_ms,
        fencing=_fencing(generations, node),
        lineage=header.lineage if header else (),
        cluster_id=header.cluster_id if header else "",
        warnings=(*map(str, problems), *(node.warnings if node else ()), *generations.warnings),
        peers_cut_off=peers_cut_off,
        read_only_s=old.read_only_s + (now_s - before.at_s if old.mode is Mode.READ_ONLY else 0.0),
    )
    return Observed(now_s, value)


def news_of(before: RaftStatus, now: RaftStatus) -> str | None:
    """A line for the log when the mode or the leader is another one."""
    if now.role == "stopped" or (before.mode, before.leader_id) == (now.mode, now.leader_id):
        return None
    leader = next((each.name for each in now.members if each.member_id == now.leader_id), None)
    return f"mode {now.mode.name}, " + (
        f"leader {leader}, term {now.term}" if leader else "no leader"
    )


def _of(node: RaftNode, empty: Observed) -> RaftStatus:
    """What the node itself knows."""
    return replace(
        empty.value,
        leader_id=node.leader_id,
        term=node.core.term,
        commit_index=node.core.commit_index,
        applied_index=node.core.applied_index,
        first_index=node.log.entries[0][1],
        last_index=node.log.entries[-1][1],
        last_contact_s=stale_for_s(node, empty.at_s),
        members=node.members(),
        diverged=node.divergence.warning,
        leader_changes=node.leader_changes,
        failed_installs=node.compaction.failed_installs,
        commits=node.proposals.times(),
        state_ahead_s=(node.time_ms() - node.clocks.real_ms()) / 1000,
    )


def _mode(node: RaftNode | None, now_s: float) -> Mode:
    if node is None:
        return Mode.STARTING
    if node.suspended is not None:
        return Mode.READ_ONLY
    if not node.may_vote:
        return Mode.STARTING
    if not node.has_quorum():
        return Mode.READ_ONLY
    if math.isinf(stale_for_s(node, now_s)):  # it has yet to apply its log, or to hear what is new
        return Mode.STARTING
    return Mode.NORMAL if node.configuration.voters <= alive(node) else Mode.DEGRADED


def _role(node: RaftNode | None) -> str:
    if node is None or not node.may_vote:
        return "starting"
    if node.core.state == LEADER:
        return "leader"
    if node.member_id not in node.configuration.voters:
        return "learner"
    return "candidate" if node.core.state == CANDIDATE else "follower"


def _fencing(generations: GenerationActions, node: RaftNode | None) -> str:
    if generations.contested is not None:
        return "contested"
    if node is not None and node.suspended is not None:
        return "suspended"
    if node is None or not node.may_vote:
        return "starting"
    return "serving" if generations.confirmed else "unconfirmed"


def stale_for_s(node: RaftNode | None, now_s: float) -> float:
    """How many seconds a stale read here may be behind; an election timeout more on a leader that
    does not know yet that another one is elected."""
    if node is None:
        return math.inf
    if node.leading and node.leadership.shows_commits() and node.has_quorum():
        return 0.0
    return now_s - node.freshness.shown_s
