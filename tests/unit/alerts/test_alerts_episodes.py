"""What people are told, and how often."""

from __future__ import annotations

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.alerts.alert import Alert, Severity
from heroctl_core.alerts.message import (
    QUIET_MS,
    REMIND_MS,
    Episodes,
    Event,
    Notice,
    find_due_notices,
    mark_delivered,
    update_episodes,
)

LOOK_MS = 5_000
CRITICAL = Alert("backup_overdue", "", Severity.CRITICAL, "no backup", "make one")
WARNING = Alert("copy_failed", "far", Severity.WARNING, "no copy", "look")
REMIND = REMIND_MS[Severity.CRITICAL]


class People:
    """Hears everything, at the time of the look."""

    def __init__(self) -> None:
        self.episodes: Episodes = {}
        self.now_ms = 1_790_000_000_000
        self.heard: list[tuple[int, Notice]] = []

    def observe(self, *alerts: Alert, after_ms: int = LOOK_MS, taken: bool = True) -> list[Event]:
        """What is told after that time, when these hold."""
        self.now_ms += after_ms
        self.episodes = update_episodes(self.episodes, alerts, self.now_ms)
        notices = find_due_notices(self.episodes, self.now_ms)
        if taken:
            self.episodes = mark_delivered(self.episodes, notices, self.now_ms)
            self.heard += [(self.now_ms, notice) for notice in notices]
        return [notice.event for notice in notices]


def test_once_when_it_begins_reminders_and_once_when_it_ended() -> None:
    """The end is told when it has stayed away, with the time at which it went."""
    people = People()
    assert people.observe(CRITICAL) == [Event.BEGINS]
    began_ms = people.now_ms
    assert people.observe(CRITICAL, after_ms=REMIND - 1) == []
    assert people.observe(CRITICAL, after_ms=1) == [Event.HOLDS]
    assert people.observe() == []
    gone_ms = people.now_ms
    assert people.observe(after_ms=QUIET_MS - 1) == []
    assert people.observe(after_ms=1) == [Event.ENDED]
    assert people.heard[-1][1] == Notice(Event.ENDED, CRITICAL, began_ms, gone_ms)
    assert people.observe(after_ms=REMIND) == [] and not people.episodes


def test_what_nobody_took_is_due_until_it_is_over() -> None:
    """A channel that was down hears of what still holds, and nothing of what came and went."""
    people = People()
    assert people.observe(CRITICAL, WARNING, taken=False) == [Event.BEGINS] * 2
    assert people.observe(CRITICAL, taken=False) == [Event.BEGINS]
    assert people.observe(CRITICAL) == [Event.BEGINS]
    assert people.heard[0][1].alert == CRITICAL
    assert people.observe(CRITICAL) == []


def test_the_newest_words_are_told() -> None:
    """A text changes while the alert stays the same one."""
    people = People()
    people.observe(CRITICAL, taken=False)
    longer = Alert("backup_overdue", "", Severity.CRITICAL, "none for 49 hours", "make one")
    people.observe(longer)
    assert [notice.alert.text for _, notice in people.heard] == ["none for 49 hours"]


@given(st.lists(st.tuples(st.integers(1, 2_000_000), st.booleans()), max_size=200))
def test_flapping_never_floods(looks: list[tuple[int, bool]]) -> None:
    """However an alert comes and goes: begin and end take turns, an end is QUIET_MS after it was
    last there, and a reminder at least REMIND_MS after the message before."""
    people = People()
    there_ms = 0
    for after_ms, holds in looks:
        events = people.observe(*([CRITICAL] if holds else []), after_ms=after_ms)
        there_ms = people.now_ms if holds else there_ms
        if events == [Event.ENDED]:
            assert people.now_ms - there_ms >= QUIET_MS
    for (before_ms, before), (at_ms, notice) in pairwise(people.heard):
        if notice.event is Event.BEGINS:
            assert before.event is Event.ENDED
        else:
            assert before.event is not Event.ENDED
            assert notice.event is Event.ENDED or at_ms - before_ms >= REMIND


@given(st.lists(st.tuples(st.integers(-(10**9), 10**9), st.booleans(), st.booleans()), max_size=50))
def test_a_clock_that_jumps_silences_nothing(looks: list[tuple[int, bool, bool]]) -> None:
    """After any jumps, forward and back, what holds for REMIND_MS more is told in that time, and
    what stays away is told as over."""
    people = People()
    for after_ms, holds, taken in looks:
        people.observe(*([CRITICAL] if holds else []), after_ms=after_ms, taken=taken)
    people.observe(CRITICAL)
    assert people.observe(CRITICAL, after_ms=REMIND) == [Event.HOLDS]
    people.observe()
    people.observe(after_ms=QUIET_MS)
    assert people.heard[-1][1].event is Event.ENDED and not people.episodes


@given(st.lists(st.sets(st.sampled_from([CRITICAL, WARNING])), max_size=30))
def test_each_alert_has_an_episode_of_its_own(looks: list[set[Alert]]) -> None:
    """What is told of one does not depend on the others."""
    both, alone = People(), People()
    for alerts in looks:
        both.observe(*alerts, after_ms=QUIET_MS // 2)
        alone.observe(*(alerts & {CRITICAL}), after_ms=QUIET_MS // 2)
    assert [each for each in both.heard if each[1].alert == CRITICAL] == alone.heard
