"""What a channel sends: notices as text for people and as JSON for programs. Pure.

People are told once when an alert begins, reminded, and told once when it ended. An episode lasts
until its alert was away for QUIET_MS, so one that comes and goes is one episode. Times are
milliseconds since 1970; a clock that went back only delays a reminder or an end."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from hashlib import sha256
from typing import Any, Final, Protocol

from ..base.clock import rfc3339
from .alert import Alert, Severity
from .facts import HOUR_MS

_TEXT_MAX: Final = 500  # a destination may have answered with a page
_TITLE_MAX: Final = 150
_BREAKS: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]+")

TEST: Final = Alert("test", "", Severity.WARNING, "this is a test, nothing is wrong", "nothing")
SILENCE_MAX_S: Final = 10.0
QUIET_MS: Final = 15 * 60_000
REMIND_MS: Final = {Severity.CRITICAL: 4 * HOUR_MS, Severity.WARNING: 24 * HOUR_MS}


class Event(StrEnum):
    """Why people are told."""

    BEGINS = "begins"
    HOLDS = "holds"  # still
    ENDED = "ended"
    TEST = "test"


@dataclass(frozen=True, slots=True)
class Episode:
    """One alert as it was last seen, and what was told of it."""

    alert: Alert
    since_ms: int
    gone_ms: int | None = None  # when it ceased to hold; None: it holds
    told_ms: int | None = None  # when people last heard that it holds
    teller: str = ""  # the member that told them; "" when this node cannot know


@dataclass(frozen=True, slots=True)
class Notice:
    """One thing to tell. `until_ms` has a value when it ended."""

    event: Event
    alert: Alert
    since_ms: int
    until_ms: int | None = None


Episodes = Mapping[tuple[str, str], Episode]


def observed(episodes: Episodes, holding: Iterable[Alert], now_ms: int) -> Episodes:
    """The episodes after what holds now was evaluated."""
    after = {key: _until(episode, now_ms) for key, episode in episodes.items()}
    for alert in holding:
        known = after.get(alert.key) or Episode(alert, now_ms)
        after[alert.key] = replace(known, alert=alert, gone_ms=None)
    return {key: e for key, e in after.items() if e.told_ms is not None or e.gone_ms is None}


def due(episodes: Episodes, now_ms: int) -> tuple[Notice, ...]:
    """What is to be told now, what is critical first."""
    found = (_notice(episode, now_ms) for episode in episodes.values())
    notices = [notice for notice in found if notice is not None]
    return tuple(sorted(notices, key=lambda n: n.alert.severity is not Severity.CRITICAL))


def told(episodes: Episodes, notices: Iterable[Notice], now_ms: int, teller: str = "") -> Episodes:
    """The episodes after people were told by a member; what ended is forgotten."""
    after = dict(episodes)
    for notice in notices:
        episode = after.pop(notice.alert.key)
        if notice.event is not Event.ENDED:
            after[notice.alert.key] = replace(episode, told_ms=now_ms, teller=teller)
    return after


def _until(episode: Episode, now_ms: int) -> Episode:
    """The episode when its alert holds no more; times of a clock that was ahead become now."""
    gone_ms = now_ms if episode.gone_ms is None else min(episode.gone_ms, now_ms)
    told_ms = None if episode.told_ms is None else min(episode.told_ms, now_ms)
    return replace(
        episode, since_ms=min(episode.since_ms, now_ms), gone_ms=gone_ms, told_ms=told_ms
    )


def _notice(episode: Episode, now_ms: int) -> Notice | None:
    alert, since_ms, gone_ms = episode.alert, episode.since_ms, episode.gone_ms
    if episode.told_ms is None:
        return Notice(Event.BEGINS, alert, since_ms)
    if gone_ms is not None:
        is_over = now_ms - gone_ms >= QUIET_MS
        return Notice(Event.ENDED, alert, since_ms, gone_ms) if is_over else None
    is_late = now_ms - episode.told_ms >= REMIND_MS[alert.severity]
    return Notice(Event.HOLDS, alert, since_ms) if is_late else None


@dataclass(frozen=True, slots=True)
class Message:
    """Notices that are told together, at least one."""

    cluster: str
    node: str  # the sender
    time_ms: int
    notices: tuple[Notice, ...]

    @property
    def message_id(self) -> str:
        """The same when the same is told again because an answer was lost. Reminders are hours
        apart, so each has its own."""
        told = [(n.event, *n.alert.key, n.since_ms) for n in self.notices]
        reminds = any(n.event is Event.HOLDS for n in self.notices)
        hour = self.time_ms // HOUR_MS if reminds else 0
        return sha256(repr((self.cluster, self.node, told, hour)).encode()).hexdigest()[:32]

    @property
    def title(self) -> str:
        """One line."""
        first, *others = self.notices
        more = f" (and {len(others)} more)" if others else ""
        return f"[heroctl {self.cluster}] {one_line(_headline(first), _TITLE_MAX)}{more}"

    @property
    def text(self) -> str:
        """A few lines for each notice."""
        parts = [_paragraph(notice) for notice in self.notices]
        return "\n\n".join([*parts, f"Told by {self.node} of cluster {self.cluster}."])

    def to_json(self) -> dict[str, Any]:
        """As a webhook gets it."""
        return {
            "cluster": self.cluster,
            "node": self.node,
            "time": rfc3339(self.time_ms),
            "title": self.title,
            "alerts": [_fields(notice) for notice in self.notices],
        }


def one_line(text: str, most: int = _TEXT_MAX) -> str:
    """`text` without line breaks and control characters, with at most so many characters."""
    plain = _BREAKS.sub(" ", text)
    return plain if len(plain) <= most else plain[: most - 3] + "..."


def _headline(notice: Notice) -> str:
    text = one_line(notice.alert.text)
    if notice.event is Event.ENDED:
        return f"over: {text}"
    if notice.event is Event.TEST:
        return text
    still = "still " if notice.event is Event.HOLDS else ""
    return f"{still}{notice.alert.severity}: {text}"


def _paragraph(notice: Notice) -> str:
    since = f"{notice.alert.name}, since {rfc3339(notice.since_ms)}"
    if notice.until_ms is not None:
        return f"{_headline(notice)}\n{since} until {rfc3339(notice.until_ms)}"
    return f"{_headline(notice)}\nWhat to do: {notice.alert.action}\n{since}"


def _fields(notice: Notice) -> dict[str, Any]:
    until_ms = notice.until_ms
    return {
        "event": str(notice.event),
        **shown(notice.alert),
        "since": rfc3339(notice.since_ms),
        "until": None if until_ms is None else rfc3339(until_ms),
    }


def shown(alert: Alert) -> dict[str, str]:
    """An alert as a webhook shows it."""
    return {
        "name": alert.name,
        "subject": alert.subject,
        "severity": str(alert.severity),
        "text": one_line(alert.text),
        "action": alert.action,
    }


def told_of(alert: Alert) -> dict[str, Any]:
    """An alert that holds, as the API shows it: what it is in parts, since when, and who is on it.
    `text` is `what` and `cause`, `action` is `advice` and `commands`."""
    seen = alert.acknowledged
    return {
        **shown(alert),
        "what": one_line(alert.what),
        "cause": one_line(alert.cause),
        "advice": alert.advice,
        "commands": list(alert.commands),
        "since": None if alert.since_ms is None else rfc3339(alert.since_ms),
        "acknowledged": None if seen is None else {"by": seen.by, "at": rfc3339(seen.at_ms)},
    }


class Channel(Protocol):
    """One way to reach people. Any thread."""

    @property
    def name(self) -> str:
        """As in the configuration."""

    def send(self, message: Message) -> str | None:
        """Returns when the other side has taken the message: None, or who does not get it although
        others do. ChannelError when nobody has it; the same may be sent again. What it says never
        has an address of ours, for that may be a secret."""
