"""Decide which alert notifications are due, and format them as text and as JSON.

Operators are notified once when an alert starts, reminded while it is active, and notified once
when it is resolved. An episode lasts until its alert has been inactive for QUIET_MS, so a flapping
alert is a single episode. Times are milliseconds since the Unix epoch. Setting the clock back only
delays a reminder or a resolution. This module performs no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from enum import StrEnum
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final, Protocol, runtime_checkable

from ..base.clock import rfc3339
from ..base.deferred import LazyPattern, dataclass
from ..values.alerts import Alert, Severity

if TYPE_CHECKING:
    from ..responses.cluster import ActiveAlertJson, AlertJson

_HOUR_MS: Final = 3_600_000
_TEXT_MAX: Final = 500  # A destination's error may contain a whole web page.
_TITLE_MAX: Final = 150
_BREAKS: Final = LazyPattern(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]+")

TEST_ALERT: Final = Alert(
    "test", "", Severity.WARNING, "this is a test, nothing is wrong", "nothing"
)
CHANNEL_TIMEOUT_S: Final = 10.0
QUIET_MS: Final = 15 * 60_000
REMIND_MS: Final = {Severity.CRITICAL: 4 * _HOUR_MS, Severity.WARNING: 24 * _HOUR_MS}


class Event(StrEnum):
    """The reason for a notification."""

    BEGINS = "begins"
    HOLDS = "holds"  # A reminder that the alert is still active.
    ENDED = "ended"
    TEST = "test"


@dataclass(frozen=True, slots=True)
class Episode:
    """One occurrence of an alert: its latest value and its notification state."""

    alert: Alert
    since_ms: int
    gone_ms: int | None = None  # When the alert became inactive, or None while it is active.
    notified_ms: int | None = None  # When the last notification was sent.
    notified_by: str = ""  # The id of the member that sent it, or "" if unknown.


@dataclass(frozen=True, slots=True)
class Notice:
    """A notification about one alert. `until_ms` is set if the alert is resolved."""

    event: Event
    alert: Alert
    since_ms: int
    until_ms: int | None = None


Episodes = Mapping[tuple[str, str], Episode]


def update_alert_episodes(
    episodes: Episodes, active_alerts: Iterable[Alert], now_ms: int
) -> Episodes:
    """Return the episodes (occurrences of alerts), updated with the active alerts."""
    updated = {key: _mark_episode_inactive(episode, now_ms) for key, episode in episodes.items()}
    for alert in active_alerts:
        existing = updated.get(alert.key) or Episode(alert, now_ms)
        updated[alert.key] = replace(existing, alert=alert, gone_ms=None)
    return {key: e for key, e in updated.items() if e.notified_ms is not None or e.gone_ms is None}


def find_due_notices(episodes: Episodes, now_ms: int) -> tuple[Notice, ...]:
    """Return the alert notifications that are due now, critical ones first."""
    candidates = (_find_due_notice(episode, now_ms) for episode in episodes.values())
    notices = [notice for notice in candidates if notice is not None]
    return tuple(sorted(notices, key=lambda n: n.alert.severity is not Severity.CRITICAL))


def mark_delivered(
    episodes: Episodes, notices: Iterable[Notice], now_ms: int, notified_by: str = ""
) -> Episodes:
    """Return the episodes (occurrences of alerts) with `notices` marked as delivered.

    An episode is dropped once the notice of its resolution has been delivered.
    """
    updated = dict(episodes)
    for notice in notices:
        episode = updated.pop(notice.alert.key)
        if notice.event is not Event.ENDED:
            updated[notice.alert.key] = replace(
                episode, notified_ms=now_ms, notified_by=notified_by
            )
    return updated


def _mark_episode_inactive(episode: Episode, now_ms: int) -> Episode:
    """Mark an episode (one occurrence of an alert) as inactive, and return the copy.

    Times that lie in the future are clamped to `now_ms`.
    """
    gone_ms = now_ms if episode.gone_ms is None else min(episode.gone_ms, now_ms)
    notified_ms = None if episode.notified_ms is None else min(episode.notified_ms, now_ms)
    return replace(
        episode, since_ms=min(episode.since_ms, now_ms), gone_ms=gone_ms, notified_ms=notified_ms
    )


def _find_due_notice(episode: Episode, now_ms: int) -> Notice | None:
    alert = episode.alert
    since_ms = episode.since_ms
    gone_ms = episode.gone_ms
    if episode.notified_ms is None:
        return Notice(Event.BEGINS, alert, since_ms)
    if gone_ms is not None:
        is_over = now_ms - gone_ms >= QUIET_MS
        return Notice(Event.ENDED, alert, since_ms, gone_ms) if is_over else None
    is_late = now_ms - episode.notified_ms >= REMIND_MS[alert.severity]
    return Notice(Event.HOLDS, alert, since_ms) if is_late else None


@dataclass(frozen=True, slots=True)
class AlertMessage:
    """One or more notices that are delivered together. A function in `alerts=` receives this.

    Attributes:
        cluster: The name of the cluster.
        node: The node that sends the message.
        time_ms: When it was sent, in milliseconds since the Unix epoch.
        notices: One notice for each alert.
    """

    cluster: str
    node: str
    time_ms: int
    notices: tuple[Notice, ...]

    @property
    def message_id(self) -> str:
        """An id that stays the same when the message is resent after a lost response.

        Reminders are hours apart, so each gets its own id.
        """
        identities = [(n.event, *n.alert.key, n.since_ms) for n in self.notices]
        is_reminder = any(n.event is Event.HOLDS for n in self.notices)
        hour = self.time_ms // _HOUR_MS if is_reminder else 0
        return sha256(repr((self.cluster, self.node, identities, hour)).encode()).hexdigest()[:32]

    @property
    def title(self) -> str:
        """A one-line summary of the message."""
        first, *others = self.notices
        more = f" (and {len(others)} more)" if others else ""
        headline = to_single_line(_format_notice_headline(first), _TITLE_MAX)
        return f"[heroctl {self.cluster}] {headline}{more}"

    @property
    def text(self) -> str:
        """The plain-text body, with one paragraph per notice."""
        parts = [_format_notice_paragraph(notice) for notice in self.notices]
        return "\n\n".join([*parts, f"Sent by {self.node} of cluster {self.cluster}."])

    def to_json(self) -> dict[str, Any]:
        """Serialize the message as a webhook payload."""
        return {
            "cluster": self.cluster,
            "node": self.node,
            "time": rfc3339(self.time_ms),
            "title": self.title,
            "alerts": [_serialize_notice(notice) for notice in self.notices],
        }


def omit_details(notice: Notice) -> Notice:
    """Return a notice that only names its alert, for a channel that has refused the full text."""
    text = f"{notice.alert.name} (this channel refused the details)"
    alert = replace(notice.alert, text=text, action="run heroctl alert list")
    return replace(notice, alert=alert)


def to_single_line(text: str, max_length: int = _TEXT_MAX) -> str:
    """Replace line breaks and control characters with spaces, and truncate to `max_length`."""
    plain = _BREAKS.sub(" ", text)
    return plain if len(plain) <= max_length else plain[: max_length - 3] + "..."


def _format_notice_headline(notice: Notice) -> str:
    text = to_single_line(notice.alert.text)
    if notice.event is Event.ENDED:
        return f"resolved: {text}"
    if notice.event is Event.TEST:
        return text
    still = "still " if notice.event is Event.HOLDS else ""
    return f"{still}{notice.alert.severity}: {text}"


def _format_notice_paragraph(notice: Notice) -> str:
    since = f"{notice.alert.name}, since {rfc3339(notice.since_ms)}"
    if notice.until_ms is not None:
        return f"{_format_notice_headline(notice)}\n{since} until {rfc3339(notice.until_ms)}"
    return f"{_format_notice_headline(notice)}\nWhat to do: {notice.alert.action}\n{since}"


def _serialize_notice(notice: Notice) -> dict[str, Any]:
    until_ms = notice.until_ms
    return {
        "event": str(notice.event),
        **serialize_alert(notice.alert),
        "since": rfc3339(notice.since_ms),
        "until": None if until_ms is None else rfc3339(until_ms),
    }


def serialize_alert(alert: Alert) -> AlertJson:
    return {
        "name": alert.name,
        "subject": alert.subject,
        "severity": str(alert.severity),
        "text": to_single_line(alert.text),
        "action": alert.action,
    }


def serialize_active_alert(alert: Alert) -> ActiveAlertJson:
    """Serialize an active alert for the API, with its start time and acknowledgement.

    `text` combines `what` and `cause`, and `action` combines `advice` and `commands`.
    """
    acknowledgement = alert.acknowledged
    return {
        **serialize_alert(alert),
        "what": to_single_line(alert.what),
        "cause": to_single_line(alert.cause),
        "advice": alert.advice,
        "commands": list(alert.commands),
        "since": None if alert.since_ms is None else rfc3339(alert.since_ms),
        "acknowledged": None
        if acknowledgement is None
        else {"by": acknowledgement.by, "at": rfc3339(acknowledgement.at_ms)},
    }


class NotificationChannel(Protocol):
    """A destination for alert notifications. Implementations are thread-safe."""

    @property
    def name(self) -> str:
        """The name of the channel in the configuration."""

    def send(self, message: AlertMessage) -> str | None:
        """Deliver a message, blocking until the receiver has accepted it.

        Returns None, or a description of the rejected recipients if only some were reached. Raises
        ChannelError if none was reached, in which case the message may be sent again. Neither
        contains the channel's URL, which may be secret.
        """


@runtime_checkable
class SizeLimitedChannel(Protocol):
    """A channel whose service is known to refuse or truncate long messages."""

    def is_too_long(self, message: AlertMessage) -> bool:
        """Return whether the notices of `message` must be sent in several messages."""
