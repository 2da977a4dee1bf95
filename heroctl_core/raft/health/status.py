"""Build the engine's status on the engine thread and publish it to other threads."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from ...base.clock import Clock
from ...errors import HeroctlError
from ...state.envelope import SCHEMA
from ..consensus.node import RaftNode
from ..consensus.pysyncobj_adapter import CANDIDATE, LEADER
from ..generations.actions import GenerationActions
from ..interface import Mode, RaftStatus
from ..members.roster import get_live_members, list_peer_keys


class StatusSample(NamedTuple):
    """A Raft status and the monotonic time at which it was sampled."""

    at_s: float
    value: RaftStatus

    @classmethod
    def without_node(cls, clock: Clock) -> StatusSample:
        """Return the status of an engine that has no open Raft node."""
        value = RaftStatus("", "starting", None, 0, 0, 0, 0, 0, Mode.STARTING, clock.time_ms(),
                           0.0, math.inf, "starting")  # fmt: skip
        return cls(clock.monotonic_s(), value)

    def get_current_status(self, clock: Clock) -> RaftStatus:
        """Return the status with its ages updated to the current time."""
        now_s = clock.monotonic_s()
        state_age_s = self.get_state_age_s(now_s)
        return replace(self.value, tick_age_s=now_s - self.at_s, last_contact_s=state_age_s)

    def get_state_age_s(self, now_s: float) -> float:
        """Return the seconds by which the node's state may be behind at `now_s`."""
        return self.value.last_contact_s + (now_s - self.at_s)


def sample_status(
    previous_sample: StatusSample,
    generations: GenerationActions,
    clock: Clock,
    *,
    problems: Sequence[HeroctlError],
    has_ended: bool,
    peers_cut_off: int,
) -> StatusSample:
    """Build a new sample of the Raft engine's status for other threads to read.

    If the availability mode is the same as in `previous_sample`, the mode keeps its start time,
    unless that time is in the future. `problems` are errors of the engine itself, such as a full
    disk.
    """
    node = generations.host.node
    header = generations.directory.header
    old = previous_sample.value
    empty = StatusSample.without_node(clock)
    now_s = empty.at_s
    time_ms = empty.value.mode_since_ms
    mode = Mode.READ_ONLY if has_ended or problems else _determine_mode(node, now_s)
    if node is None:
        node_status = replace(empty.value, commits=old.commits)
    else:
        node_status = _collect_node_status(node, empty)
    read_only_s = old.read_only_s
    if old.mode is Mode.READ_ONLY:
        read_only_s += now_s - previous_sample.at_s
    value = replace(
        node_status,
        member_id=generations.directory.member_id,
        role="stopped" if has_ended else _determine_role(node),
        mode=mode,
        mode_since_ms=min(old.mode_since_ms, time_ms) if old.mode is mode else time_ms,
        fencing=_determine_fencing_state(generations, node),
        lineage=header.lineage if header else (),
        cluster_id=header.cluster_id if header else "",
        warnings=(*map(str, problems), *(node.warnings if node else ()), *generations.warnings),
        _unconfirmed_warning=generations.unconfirmed_warning,
        peers_cut_off=peers_cut_off,
        read_only_s=read_only_s,
    )
    return StatusSample(now_s, value)


def describe_status_change(previous: RaftStatus, current: RaftStatus) -> str | None:
    """Return a log message if the mode or the leader has changed, or None."""
    is_unchanged = previous.mode == current.mode and previous.leader_id == current.leader_id
    if current.role == "stopped" or is_unchanged:
        return None
    leader = next(
        (member.name for member in current.members if member.member_id == current.leader_id), None
    )
    if not leader:
        return f"mode {current.mode.name}, no leader"
    return f"mode {current.mode.name}, leader {leader}, term {current.term}"


def _collect_node_status(node: RaftNode, empty_sample: StatusSample) -> RaftStatus:
    """Return the status fields that come from the Raft node itself."""
    schemas = tuple(
        (spec.name, node.get_schema(member_id))
        for member_id, spec in node.configuration.members.items()
    )
    return replace(
        empty_sample.value,
        leader_id=node.leader_id,
        term=node.core.term,
        commit_index=node.core.commit_index,
        applied_index=node.core.applied_index,
        first_index=node.log.first_index,
        last_index=node.log.last_index,
        _last_term=node.log.last_term,
        last_contact_s=compute_staleness_s(node, empty_sample.at_s),
        members=node.list_members(),
        outdated_members=tuple(name for name, schema in schemas if schema < SCHEMA),
        _last_event=(node.machine.epoch, node.machine.history.last_revision),
        _lock_pause_s=max(0.0, node.locks.grants_from_s - empty_sample.at_s),
        _peer_keys=list_peer_keys(node),
        _schemas=schemas,
        _slow_parts=node.latency.find_slow_parts(),
        _write_obstacle=node.latency.find_write_obstacle(empty_sample.at_s),
        _extensions=tuple(
            (extension, spec.name)
            for member_id, spec in node.configuration.members.items()
            for extension in node.extensions.get(member_id, ())
        ),
        diverged=node.divergence.warning,
        leader_changes=node.leader_changes,
        failed_installs=node.compaction.failed_installs,
        commits=node.proposals.get_commit_times(),
        state_ahead_s=(node.time_ms() - node.clocks.get_real_time_ms()) / 1000,
    )


def _determine_mode(node: RaftNode | None, now_s: float) -> Mode:
    if node is None:
        return Mode.STARTING
    if node.suspended is not None:
        return Mode.READ_ONLY
    if not node.may_vote:
        return Mode.STARTING
    if not node.has_quorum():
        # A node that has yet to be added cannot tell whether the cluster has a quorum.
        return Mode.READ_ONLY if node.member_id in node.configuration.members else Mode.STARTING
    # The node is still replaying its log or has not caught up with a leader.
    if math.isinf(compute_staleness_s(node, now_s)):
        return Mode.STARTING
    return Mode.NORMAL if node.configuration.voters <= get_live_members(node) else Mode.DEGRADED


def _determine_role(node: RaftNode | None) -> str:
    if node is None or not node.may_vote:
        return "starting"
    if node.core.state == LEADER:
        return "leader"
    if node.member_id not in node.configuration.voters:
        return "learner"
    return "candidate" if node.core.state == CANDIDATE else "follower"


def _determine_fencing_state(generations: GenerationActions, node: RaftNode | None) -> str:
    if generations.contested is not None:
        return "contested"
    if node is not None and node.suspended is not None:
        return "suspended"
    if node is None or not node.may_vote:
        return "starting"
    return "serving" if generations.confirmed else "unconfirmed"


def compute_staleness_s(node: RaftNode | None, now_s: float) -> float:
    """Return how many seconds a stale read on this node may lag behind the cluster.

    The result is too low by at most AGE_TOLERANCE_S; see raft/health/freshness.py.
    """
    if node is None:
        return math.inf
    current_at_s = node.freshness.current_at_s
    if node.leading and node.leadership.has_applied_all_committed() and node.has_quorum():
        current_at_s = now_s
    return now_s - min(current_at_s, node.freshness_probe.trusted_until_s)
