"""Pure alert rules for nodes, disks and clocks, registered in `rules.RULES`."""

from __future__ import annotations

import math
from typing import Final

from .. import limits
from ..base.clock import rfc3339
from ..base.files.disk_usage import is_nearly_full
from ..base.formatting import format_age, format_count, format_latency, format_size
from ..services.backup_records.backup_store import NEW_MEMBER_MS
from ..values.alerts import AlertProblem, ProblemsBySubject
from .facts import AlertFacts

READ_ONLY_MS: Final = 60_000  # An election takes about a second.
SILENT_S: Final = 300.0  # This is longer than a reboot.
CLOCK_SKEW_MAX_S: Final = limits.LEADER_TIME_SLACK_MS / 1000
STATE_AHEAD_S: Final = 180.0  # A brief clock jump causes a smaller offset.
REFUSED_REQUESTS_MIN: Final = 100  # Clients retry, so a few refusals need no operator.


def check_read_only(facts: AlertFacts) -> ProblemsBySubject:
    """Report that this node has not accepted writes for at least READ_ONLY_MS."""
    since_ms = facts.read_only_ms
    if since_ms is None or facts.now_ms - since_ms < READ_ONLY_MS:
        return {}
    if facts.is_joining:
        problem = AlertProblem(
            f"{facts.node} is not a member yet",
            since_ms=since_ms,
            advice="if the members cannot reach this node, open its Raft port or correct "
            "raft.advertise; to see why it was not added, run on a member",
            commands=("heroctl status",),
        )
        return {facts.node: problem}
    message = f"{facts.node} has not accepted writes since {rfc3339(since_ms)}"
    if facts.is_catching_up:
        problem = AlertProblem(
            message,
            "it has not caught up with the leader yet",
            since_ms,
            advice="wait, because a large state takes a while; if this lasts, check the node's "
            "disk, network and warnings",
            commands=("heroctl status",),
        )
        return {facts.node: problem}
    return {facts.node: AlertProblem(message, since_ms=since_ms)}


def find_unresponsive_members(facts: AlertFacts) -> ProblemsBySubject:
    """Report voters that have not responded for at least SILENT_S."""
    return {
        name: _describe_unresponsive_member(name, seconds, facts)
        for name, seconds in facts.silent.items()
        if seconds >= SILENT_S
    }


def _describe_unresponsive_member(name: str, seconds: float, facts: AlertFacts) -> AlertProblem:
    message = f"{name} has not responded"
    since_ms = None
    if not math.isinf(seconds):
        message += f" for {format_age(int(seconds))}"
        since_ms = facts.now_ms - int(seconds * 1000)
    if not facts.voter_count:
        return AlertProblem(message, since_ms=since_ms)
    quorum = facts.voter_count // 2 + 1
    # A voter counts as failed as soon as it is silent.
    spare_count = facts.voter_count - len(facts.silent) - quorum
    if spare_count < 0:  # The usual advice, to remove the member, would fail.
        cause = "too few voters respond for a quorum"
        advice = "start the node; if its machine is permanently lost, follow the steps in"
        return AlertProblem(message, cause, since_ms, advice=advice, commands=("heroctl status",))
    failures = format_count(spare_count, "more failure") if spare_count else "no further failure"
    return AlertProblem(message, f"the cluster can survive {failures}", since_ms)


def find_new_members(facts: AlertFacts) -> ProblemsBySubject:
    """Report the members that have joined within NEW_MEMBER_MS."""
    return {
        name: _describe_new_member(name, at_ms, is_removed=name in facts.removed)
        for name, at_ms in facts.joined.items()
        if abs(facts.now_ms - at_ms) < NEW_MEMBER_MS
    }


def _describe_new_member(name: str, at_ms: int, *, is_removed: bool) -> AlertProblem:
    text = f"{name} has joined the cluster and has all its data"
    if not is_removed:
        return AlertProblem(text, since_ms=at_ms)
    # The alert continues, because an intruder could otherwise hide by removing its own node.
    return AlertProblem(
        f"{text}, although it has since been removed",
        since_ms=at_ms,
        advice="this ends an hour after the join; if you did not add it and have not changed the "
        "cluster key since, change it",
        commands=("heroctl key change KIT",),
    )


def find_wrong_clocks(facts: AlertFacts) -> ProblemsBySubject:
    """Report members whose clocks differ from the majority's."""
    return {
        name: AlertProblem(
            f"the clock of {name} is {format_age(int(abs(ahead_s)))} "
            f"{'ahead of' if ahead_s > 0 else 'behind'} the others"
        )
        for name, ahead_s in facts.clocks.items()
        if abs(ahead_s) > CLOCK_SKEW_MAX_S
    }


def check_state_time_ahead(facts: AlertFacts) -> ProblemsBySubject:
    """Report that the replicated state machine's time is ahead of the nodes' clocks."""
    if facts.state_ahead_s <= STATE_AHEAD_S:
        return {}
    ahead = f"the state's time is {format_age(int(facts.state_ahead_s))} ahead of the clocks"
    return {"": AlertProblem(ahead, "tokens expire early, and writes get future timestamps")}


def check_state_time_behind(facts: AlertFacts) -> ProblemsBySubject:
    """Report that the replicated state machine's time is behind the nodes' clocks."""
    if -facts.state_ahead_s <= STATE_AHEAD_S:
        return {}
    behind = f"the state's time is {format_age(int(-facts.state_ahead_s))} behind the clocks"
    return {
        "": AlertProblem(behind, "writes get old dates, and current metric samples may be refused")
    }


def check_state_divergence(facts: AlertFacts) -> ProblemsBySubject:
    """Report that nodes with the same log have different states."""
    return {} if facts.diverged is None else {"": AlertProblem(facts.diverged)}


def check_split_brain(facts: AlertFacts) -> ProblemsBySubject:
    """Report a split-brain conflict between the restored generation and other nodes."""
    message = f"the generation of {facts.node} is contested by other nodes"
    return {facts.node: AlertProblem(message)} if facts.contested else {}


def check_disk_space(facts: AlertFacts) -> ProblemsBySubject:
    """Report that the disk of the data directory is nearly full."""
    free, total = facts.disk
    if not is_nearly_full(free, total):
        return {}
    where = f"the disk of {facts.data_dir} on {facts.node}"
    return {
        facts.node: AlertProblem(f"{where} has {format_size(free)} left of {format_size(total)}")
    }


def find_slow_disks(facts: AlertFacts) -> ProblemsBySubject:
    """Report the members whose disks have stayed slow.

    The alert clears after 10 s of fast syncs, or 90 s without any. It discounts waits for the GIL,
    which the status includes in DISK SYNC.
    """
    return {
        name: AlertProblem(f"the disk of {name} is slow: its sync time is {format_latency(sync_s)}")
        for name, sync_s in facts.slow_disks.items()
    }


def find_slow_links(facts: AlertFacts) -> ProblemsBySubject:
    """Report this node's links that have stayed slow, or that keep losing large packets."""
    problems = {
        name: AlertProblem(
            f"the link from {facts.node} to {name} is slow: "
            f"its round-trip time is {format_latency(rtt_s)}"
        )
        for name, rtt_s in facts.slow_links.items()
    }
    for name in facts.stalling_links:
        problems[name] = AlertProblem(
            f"the link from {facts.node} to {name} loses packets",
            "connections open and then stall, as they do if large packets are dropped",
            advice="lower the MTU of both machines to that of the path, or let TCP find it",
            commands=("sysctl -w net.ipv4.tcp_mtu_probing=2",),
        )
    return problems


def check_overload(facts: AlertFacts) -> ProblemsBySubject:
    """Report that this node has refused many requests, some of them in the last minute."""
    problem = AlertProblem(f"{facts.node} is overloaded and refuses requests")
    return {facts.node: problem} if facts.refused_requests >= REFUSED_REQUESTS_MIN else {}


def find_evaluation_failures(facts: AlertFacts) -> ProblemsBySubject:
    """Report the alert rules, and the inputs of rules, that could not be evaluated."""
    return {
        part: AlertProblem(f"{facts.node} cannot evaluate {part}", cause)
        for part, cause in facts.failures.items()
    }


def find_failing_channels(facts: AlertFacts) -> ProblemsBySubject:
    return {
        name: AlertProblem(f"channel {name} cannot deliver alerts from {facts.node}", cause)
        for name, cause in facts.failing.items()
    }
