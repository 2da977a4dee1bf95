"""Tests for Notifier: sender selection, persistence and channel failures."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.alerts.alerts import LEADERLESS_S, Alerts, choose_notification_sender
from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.alerts.message import QUIET_MS
from heroctl_core.alerts.notifier import HAND_OVER_MS, Evaluation, Notifier
from heroctl_core.raft.interface import Member, RaftStatus
from heroctl_core.values.alerts import Alert, Severity
from tests.harness.clock import ManualClock
from tests.harness.in_memory.alerts import RecordingChannel, make_acknowledgements
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.samples.alert_facts import NOW_MS

SHARED = Alert("backup_overdue", "", Severity.CRITICAL, "no backup", "make one")
LOCAL = Alert("disk_nearly_full", "n1", Severity.WARNING, "1 GB left", "make room", is_local=True)


def make_notifier(channel: RecordingChannel, path: Path | None = None) -> Notifier:
    return Notifier(channel, "prod", "n1", path)


def test_sender_notifies_shared_alerts_and_others_only_local_ones() -> None:
    leader = RecordingChannel()
    follower = RecordingChannel()
    make_notifier(leader).notify(Evaluation(NOW_MS, (SHARED,), "n1", "n1"))
    make_notifier(follower).notify(Evaluation(NOW_MS, (SHARED, LOCAL), "n1", "n2"))
    assert (leader.heard, follower.heard) == (
        ["begins backup_overdue"],
        ["begins disk_nearly_full"],
    )


@pytest.mark.parametrize(("age_ms", "is_sent"), [(HAND_OVER_MS - 1, True), (HAND_OVER_MS, False)])
def test_new_sender_repeats_only_recent_alerts(age_ms: int, is_sent: bool) -> None:
    channel = RecordingChannel()
    follower = make_notifier(channel)
    follower.notify(Evaluation(NOW_MS, (SHARED,), "n1", "n2"))
    follower.notify(Evaluation(NOW_MS + age_ms, (SHARED,), "n1", "n2"))
    follower.notify(Evaluation(NOW_MS + age_ms + 1, (SHARED,), "n1", "n1"))
    assert channel.heard == (["begins backup_overdue"] if is_sent else [])


def test_restart_repeats_nothing_and_still_notifies_the_end(tmp_path: Path) -> None:
    channel = RecordingChannel()
    path = tmp_path / "alerts" / "chat.json"
    snapshot = Evaluation(NOW_MS, (SHARED, LOCAL), "n1", "n1")
    make_notifier(channel, path).notify(snapshot)
    again = make_notifier(channel, path)
    again.notify(replace(snapshot, now_ms=NOW_MS + 1))
    assert len(channel.heard) == 2
    again.notify(Evaluation(NOW_MS + 2, (LOCAL,), "n1", "n1"))
    again.notify(Evaluation(NOW_MS + 2 + QUIET_MS, (LOCAL,), "n1", "n1"))
    assert channel.heard[2:] == ["ended backup_overdue"]
    assert [e["alert"]["name"] for e in json.loads(path.read_text())] == ["disk_nearly_full"]
    path.write_text('[{"alert": 3}]')
    make_notifier(channel, path).notify(snapshot)
    assert len(channel.heard) == 5


def test_closed_notifier_writes_nothing(tmp_path: Path) -> None:
    """Another process may own the directory by then."""
    path = tmp_path / "alerts" / "chat.json"
    closed = make_notifier(RecordingChannel(), path)
    closed.close()
    closed.notify(Evaluation(NOW_MS, (SHARED,), "n1", "n1"))
    assert not path.exists()


def test_failed_delivery_is_logged_once_and_retried_with_backoff(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "heroctl.alerts")
    channel = RecordingChannel(problem="the answer was 500")
    failing = make_notifier(channel)
    for number in range(200):
        failing.notify(Evaluation(NOW_MS + number, (SHARED,), "n1", "n1"))
    delivery = failing.delivery
    assert (delivery.problem, delivery.at_ms) == ("the answer was 500", NOW_MS)
    assert delivery.failures == 8  # The delays are 1, 2, 4, 8, 16, 32, 61 and 61 evaluations.
    assert [(r.levelname, r.message) for r in caplog.records] == [
        ("ERROR", "alert channel chat failed: the answer was 500")
    ]
    channel.problem = None
    for number in range(61):
        failing.notify(Evaluation(NOW_MS + number, (SHARED,), "n1", "n1"))
    assert channel.heard == ["begins backup_overdue"]
    assert failing.delivery.problem is None and failing.delivery.failures == 8


def member(name: str, heard_s: float | None = 0.0, *, connected: bool = True) -> Member:
    return Member(name, name, "127.0.0.1:1", voter=True, connected=connected, heard_s=heard_s)


@pytest.mark.parametrize(
    ("leader", "others", "leaderless_s", "expected"),
    [
        ("b", [member("a")], 0, "b"),
        ("a", [member("a")], 0, "a"),
        (None, [member("a", connected=False)], LEADERLESS_S - 1, None),
        (None, [member("a", connected=False)], LEADERLESS_S, "b"),
        (None, [member("a"), member("c")], LEADERLESS_S, "a"),
        (None, [member("a", heard_s=61.0), member("c")], LEADERLESS_S, "b"),
        (None, [member("a", heard_s=None), member("c")], LEADERLESS_S, "b"),
    ],
)
def test_sender_is_the_leader_or_the_first_responsive_member(
    leader: str | None, others: list[Member], leaderless_s: float, expected: str | None
) -> None:
    snapshot = replace(InMemoryReplicator().status(), member_id="b", leader_id=leader)
    assert (
        choose_notification_sender(replace(snapshot, members=(member("b"), *others)), leaderless_s)
        == expected
    )


def test_retry_after_is_honored() -> None:
    channel = RecordingChannel(problem="the answer was 429", retry_after_s=90)
    notifier = make_notifier(channel)
    notifier.notify(Evaluation(NOW_MS, (SHARED,), "n1", "n1"))
    channel.problem = None
    for second in range(15, 90, 15):
        notifier.notify(Evaluation(NOW_MS + 1_000 * second, (SHARED,), "n1", "n1"))
    assert channel.heard == []
    for second in (90, 105):
        notifier.notify(Evaluation(NOW_MS + 1_000 * second, (SHARED,), "n1", "n1"))
    assert channel.heard == ["begins backup_overdue"]


def test_clock_set_back_does_not_extend_retry_after() -> None:
    channel = RecordingChannel(problem="the answer was 429", retry_after_s=90)
    notifier = make_notifier(channel)
    notifier.notify(Evaluation(NOW_MS + 86_400_000, (SHARED,), "n1", "n1"))
    channel.problem = None
    for second in (0, 15):
        notifier.notify(Evaluation(NOW_MS + 1_000 * second, (SHARED,), "n1", "n1"))
    assert channel.heard == ["begins backup_overdue"]


@pytest.mark.parametrize(
    ("own", "others", "is_sent"),
    [
        ("notifier", {"leader", "c"}, True),
        ("leader", {"notifier", "c"}, False),
        ("leader", {"c"}, True),
        ("c", {"leader"}, False),
    ],
)
def test_end_is_notified_by_the_original_sender_or_the_leader(
    own: str, others: set[str], is_sent: bool
) -> None:
    channel = RecordingChannel()
    known = RecordingChannel()
    node = Notifier(known, "prod", own)
    sender_name = "notifier"
    for now_ms in (NOW_MS, NOW_MS + HAND_OVER_MS):
        node.notify(Evaluation(now_ms, (SHARED,), own, sender_name, frozenset(others)))
    node.channel = channel
    sender_name = "leader"
    for now_ms in (NOW_MS + HAND_OVER_MS + 1, NOW_MS + HAND_OVER_MS + 1 + QUIET_MS):
        node.notify(Evaluation(now_ms, (), own, sender_name, frozenset(others)))
    assert channel.heard == (["ended backup_overdue"] if is_sent else [])


class Cluster:
    """Three nodes with the same records, one channel each, and no network."""

    def __init__(self, folder: Path) -> None:
        self.clock = ManualClock(time_ms=NOW_MS)
        self.leader: str | None = "a"
        self.living = ["a", "b", "c"]
        self.diverged: str | None = None
        self.channels = {name: RecordingChannel() for name in self.living}
        self.nodes = {name: self._node(name, folder / name) for name in self.living}

    def heard(self) -> dict[str, list[str]]:
        """Return the notices that each node sent."""
        return {name: channel.heard for name, channel in self.channels.items() if channel.heard}

    def run(self, seconds: int) -> None:
        """Let every running node evaluate its alerts every five seconds."""
        for _ in range(0, seconds, 5):
            self.clock.advance(5)
            for name in self.living:
                for thread in self.nodes[name]._threads:
                    thread.run_all()

    def _node(self, name: str, folder: Path) -> Alerts:
        replicator = InMemoryReplicator(self.clock)
        snapshot = replicator.status()

        def status() -> RaftStatus:
            role = "leader" if self.leader == name else "follower"
            members = tuple(member(each, connected=each in self.living) for each in "abc")
            return replace(
                snapshot, member_id=name, leader_id=self.leader, role=role, members=members
            )

        def facts(_: Mapping[str, str]) -> AlertFacts:
            now_ms = self.clock.time_ms()
            return AlertFacts(now_ms=now_ms, since_ms=NOW_MS, node=name, diverged=self.diverged)

        replicator.status = status  # type: ignore[method-assign]
        channels = [self.channels[name]]
        return Alerts(
            replicator, facts, make_acknowledgements(replicator, name), channels, folder,
            self.clock,
            cluster="prod", node=name,
        )  # fmt: skip


@pytest.mark.slow
def test_each_alert_is_sent_once_as_nodes_fail(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    cluster.diverged = "b had another state"
    cluster.run(300)
    assert cluster.heard() == {"a": ["begins state_differs"]}
    cluster.living.remove("a")
    cluster.leader = "b"
    cluster.run(300)
    cluster.diverged = None
    cluster.run(QUIET_MS // 1000 + 60)
    assert cluster.heard() == {"a": ["begins state_differs"], "b": ["ended state_differs"]}
    cluster.living.remove("b")
    cluster.leader = None
    cluster.diverged = "c had another state"
    cluster.run(int(LEADERLESS_S) - 5)
    assert "c" not in cluster.heard()
    cluster.run(10)
    assert cluster.heard()["c"] == ["begins state_differs"]
