"""Tests for when alerts cause notifications and reminders."""

from __future__ import annotations

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.alerts.message import (
    QUIET_MS,
    REMIND_MS,
    Episodes,
    Event,
    Notice,
    find_due_notices,
    mark_delivered,
    update_alert_episodes,
)
from heroctl_core.values.alerts import Alert, Severity

EVALUATION_INTERVAL_MS = 5_000
CRITICAL = Alert("backup_overdue", "", Severity.CRITICAL, "no backup", "make one")
WARNING = Alert("copy_failed", "far", Severity.WARNING, "no copy", "look")
REMIND = REMIND_MS[Severity.CRITICAL]


class Recipient:
    """A recipient that records each notice with its time."""

    def __init__(self) -> None:
        self.episodes: Episodes = {}
        self.now_ms = 1_790_000_000_000
        self.heard: list[tuple[int, Notice]] = []

    def observe(
        self, *alerts: Alert, after_ms: int = EVALUATION_INTERVAL_MS, taken: bool = True
    ) -> list[Event]:
        """Advance the time, evaluate with `alerts` active, and return the due events."""
        self.now_ms += after_ms
        self.episodes = update_alert_episodes(self.episodes, alerts, self.now_ms)
        notices = find_due_notices(self.episodes, self.now_ms)
        if taken:
            self.episodes = mark_delivered(self.episodes, notices, self.now_ms)
            self.heard += [(self.now_ms, notice) for notice in notices]
        return [notice.event for notice in notices]


def test_alert_notifies_on_start_reminds_and_notifies_on_end() -> None:
    recipient = Recipient()
    assert recipient.observe(CRITICAL) == [Event.BEGINS]
    began_ms = recipient.now_ms
    assert recipient.observe(CRITICAL, after_ms=REMIND - 1) == []
    assert recipient.observe(CRITICAL, after_ms=1) == [Event.HOLDS]
    assert recipient.observe() == []
    gone_ms = recipient.now_ms
    assert recipient.observe(after_ms=QUIET_MS - 1) == []
    assert recipient.observe(after_ms=1) == [Event.ENDED]
    assert recipient.heard[-1][1] == Notice(Event.ENDED, CRITICAL, began_ms, gone_ms)
    assert recipient.observe(after_ms=REMIND) == [] and not recipient.episodes


def test_undelivered_notice_stays_due_while_the_alert_is_active() -> None:
    recipient = Recipient()
    assert recipient.observe(CRITICAL, WARNING, taken=False) == [Event.BEGINS] * 2
    assert recipient.observe(CRITICAL, taken=False) == [Event.BEGINS]
    assert recipient.observe(CRITICAL) == [Event.BEGINS]
    assert recipient.heard[0][1].alert == CRITICAL
    assert recipient.observe(CRITICAL) == []


def test_notice_has_the_latest_text() -> None:
    recipient = Recipient()
    recipient.observe(CRITICAL, taken=False)
    longer = Alert("backup_overdue", "", Severity.CRITICAL, "none for 49 hours", "make one")
    recipient.observe(longer)
    assert [notice.alert.text for _, notice in recipient.heard] == ["none for 49 hours"]


@given(st.lists(st.tuples(st.integers(1, 2_000_000), st.booleans()), max_size=200))
def test_flapping_alert_never_floods(looks: list[tuple[int, bool]]) -> None:
    recipient = Recipient()
    there_ms = 0
    for after_ms, holds in looks:
        events = recipient.observe(*([CRITICAL] if holds else []), after_ms=after_ms)
        there_ms = recipient.now_ms if holds else there_ms
        if events == [Event.ENDED]:
            assert recipient.now_ms - there_ms >= QUIET_MS
    for (before_ms, before), (at_ms, notice) in pairwise(recipient.heard):
        if notice.event is Event.BEGINS:
            assert before.event is Event.ENDED
        else:
            assert before.event is not Event.ENDED
            assert notice.event is Event.ENDED or at_ms - before_ms >= REMIND


@given(st.lists(st.tuples(st.integers(-(10**9), 10**9), st.booleans(), st.booleans()), max_size=50))
def test_clock_jumps_suppress_no_notification(looks: list[tuple[int, bool, bool]]) -> None:
    recipient = Recipient()
    for after_ms, holds, taken in looks:
        recipient.observe(*([CRITICAL] if holds else []), after_ms=after_ms, taken=taken)
    recipient.observe(CRITICAL)
    assert recipient.observe(CRITICAL, after_ms=REMIND) == [Event.HOLDS]
    recipient.observe()
    recipient.observe(after_ms=QUIET_MS)
    assert recipient.heard[-1][1].event is Event.ENDED and not recipient.episodes


@given(st.lists(st.sets(st.sampled_from([CRITICAL, WARNING])), max_size=30))
def test_alerts_have_independent_episodes(looks: list[set[Alert]]) -> None:
    both = Recipient()
    alone = Recipient()
    for alerts in looks:
        both.observe(*alerts, after_ms=QUIET_MS // 2)
        alone.observe(*(alerts & {CRITICAL}), after_ms=QUIET_MS // 2)
    assert [each for each in both.heard if each[1].alert == CRITICAL] == alone.heard
