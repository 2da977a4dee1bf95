"""Deliver due alert notifications to one channel, retrying until it accepts them.

Delivery state is saved to a file, so a restart does not repeat notifications. It is a local file
because the replicated state cannot be written without a quorum, which is when alerts matter most.
There is no queue that could grow: a channel that was down receives the current alerts when it
recovers, not the ones it missed.
"""

from __future__ import annotations

import json
import logging
import math
import threading
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ..base.deferred import dataclass
from ..base.files.atomic import write_atomic
from ..base.files.os_errors import wrap_os_errors
from ..base.files.private_files import read_private_file
from ..base.redaction import redact
from ..errors import FileFault, HeroctlError
from ..values.alerts import Alert, Severity
from .batches import Batch, SendResult, allows_other_message, group_by_failures, send_batches
from .message import (
    TEST_ALERT,
    AlertMessage,
    Episode,
    Episodes,
    Event,
    Notice,
    NotificationChannel,
    SizeLimitedChannel,
    find_due_notices,
    mark_delivered,
    to_single_line,
    update_alert_episodes,
)

# Other nodes assume that an alert of this age has been sent by the leader.
HAND_OVER_MS: Final = 120_000
SKIPPED_MAX: Final = 60

_BYTES_MAX: Final = 16 << 20

log = logging.getLogger("heroctl.alerts")


@dataclass(frozen=True, slots=True)
class Evaluation:
    """The result of one evaluation of the alert rules on one node.

    Attributes:
        now_ms: The time of the evaluation.
        alerts: The active alerts.
        own_id: The member id of this node.
        sender_id: The member that sends cluster-wide alerts, or None if there is none at the
            moment. The other members assume that it has sent them.
        peer_ids: The other connected members.
    """

    now_ms: int
    alerts: tuple[Alert, ...]
    own_id: str
    sender_id: str | None
    peer_ids: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Delivery:
    """The delivery status of a notification channel.

    Attributes:
        failures: The number of failed deliveries since the node started.
        problem: The error of the last delivery, or None if it succeeded.
        at_ms: When the last message was sent, or when the current series of failures started.
    """

    failures: int = 0
    problem: str | None = None
    at_ms: int = 0


class Notifier:
    """A sender of alert notifications to one channel.

    Delivery state is saved to `path`, or kept only in memory if `path` is None. Only one thread may
    call `notify`. The other methods are thread-safe.
    """

    def __init__(
        self, channel: NotificationChannel, cluster: str, node: str, path: Path | None = None
    ) -> None:
        self.channel = channel
        self.delivery = Delivery()
        self.sending_ms = math.inf  # When the delivery in progress started.
        self._origin = cluster, node
        self._path = path
        self._episodes: Episodes = {} if path is None else load_alert_episodes(path)
        self._lock = threading.Lock()
        self._is_closed = False
        self._to_skip = self._skipped = 0
        self._pause_ms = range(0)  # The period that the channel's Retry-After covers.
        self._failures: Counter[tuple[str, str]] = Counter()  # The failed attempts by due alert.
        self._was_refused = False  # Whether the last attempt ended with a refusal, not an outage.

    def close(self) -> None:
        """Stop saving delivery state, even if a delivery is still in progress."""
        with self._lock:
            self._is_closed = True

    def notify(
        self, evaluation: Evaluation, senders: Mapping[tuple[str, str], str] | None = None
    ) -> None:
        """Send the alert notifications that are due according to `evaluation`.

        Notifications that cannot be delivered are not queued: a later call finds that they are
        still due. `senders` has the member that is known to have announced an alert, by its key.
        """
        episodes = update_alert_episodes(self._episodes, evaluation.alerts, evaluation.now_ms)
        senders = senders or {}
        announced = [
            n
            for n in find_due_notices(episodes, evaluation.now_ms)
            if n.event is Event.BEGINS and n.alert.key in senders
        ]
        for notice in announced:
            sender_id = senders[notice.alert.key]
            episodes = mark_delivered(episodes, [notice], evaluation.now_ms, sender_id)
        notices = find_due_notices(episodes, evaluation.now_ms)
        own_notices = tuple(
            n
            for n in notices
            if _must_this_node_send_notice(n, episodes[n.alert.key].notified_by, evaluation)
        )
        own_keys = {n.alert.key for n in own_notices}
        delivered_by_peers = [
            n
            for n in notices
            if n.alert.key not in own_keys
            and _is_notice_presumed_sent_by_peer(n, evaluation.now_ms)
        ]
        episodes = mark_delivered(
            episodes, delivered_by_peers, evaluation.now_ms, evaluation.sender_id or ""
        )
        delivered = self._deliver(own_notices, evaluation.now_ms)
        self._episodes = mark_delivered(episodes, delivered, evaluation.now_ms, evaluation.own_id)
        if announced or delivered_by_peers or delivered:
            self._save_delivery_state()

    def list_episodes_sent_by(self, member_id: str) -> list[Episode]:
        """Return the episodes of the active alerts that a member has announced."""
        episodes = self._episodes.values()
        return [e for e in episodes if e.notified_by == member_id and e.gone_ms is None]

    @property
    def recent_alert_keys(self) -> Collection[tuple[str, str]]:
        """The keys of the alerts that are active or were active until recently."""
        return self._episodes.keys()

    def with_start_time(self, alert: Alert) -> Alert:
        """Return the alert with its start time defaulted to when it was first observed."""
        episode = self._episodes.get(alert.key)
        if alert.since_ms is not None or episode is None:
            return alert
        return replace(alert, since_ms=episode.since_ms)

    def test(self, now_ms: int) -> bool:
        """Send a test notification, and return whether the channel accepted it."""
        result = SendResult()
        try:
            result.partial_problem = self._send((Notice(Event.TEST, TEST_ALERT, now_ms),), now_ms)
        except HeroctlError as error:
            result.error = error
        self._record_attempt(result, now_ms)
        return result.error is None

    def _deliver(self, notices: Batch, now_ms: int) -> list[Notice]:
        """Send the due notices unless the backoff forbids it, and return the accepted ones."""
        keys = [notice.alert.key for notice in notices]
        self._failures = Counter({key: self._failures[key] for key in keys})
        if not notices or not self._should_attempt_delivery(now_ms):
            return []
        result = send_batches(
            group_by_failures(notices, self._failures),
            lambda batch: self._send(batch, now_ms),
            self._is_too_long,
        )
        self._failures.update(notice.alert.key for notice in result.failed)
        for notice in result.shortened:
            name = self.channel.name
            log.warning("alert channel %s refused the details of %s", name, notice.alert.name)
        self._record_attempt(result, now_ms)
        return result.delivered

    def _is_too_long(self, notices: Batch) -> bool:
        if not isinstance(self.channel, SizeLimitedChannel):
            return False
        return self.channel.is_too_long(AlertMessage(*self._origin, 0, notices))

    def _send(self, notices: Batch, now_ms: int) -> str | None:
        self.sending_ms = now_ms
        try:
            return self.channel.send(AlertMessage(*self._origin, now_ms, notices))
        finally:
            self.sending_ms = math.inf

    def _record_attempt(self, result: SendResult, now_ms: int) -> None:
        error = result.error
        if wait_s := getattr(error, "retry_after_s", 0):
            self._pause_ms = range(now_ms, now_ms + 1_000 * wait_s)
        self._was_refused = allows_other_message(error)
        self._to_skip = 0 if error is None else min(2 * self._to_skip + 1, SKIPPED_MAX)
        if error is not None and result.delivered:
            self._to_skip = 1  # A channel that limits its rate must not get ever longer pauses.
        problem = result.partial_problem if error is None else _format_error_with_hint(error)
        self._record_delivery_result(None if problem is None else to_single_line(problem), now_ms)

    def _should_attempt_delivery(self, now_ms: int) -> bool:
        """Advance the backoff counter and return whether a delivery may be attempted now."""
        # The pause also ends if the clock is set back before its start.
        if now_ms in self._pause_ms:
            return False
        if self._was_refused and 0 in self._failures.values():
            return True  # The backoff of a refused notice must not delay a new one.
        self._skipped = self._skipped + 1 if self._skipped < self._to_skip else 0
        return self._skipped == 0

    def _record_delivery_result(self, problem: str | None, now_ms: int) -> None:
        """Update `delivery` with the result of an attempt, and log when the result changes."""
        with self._lock:
            old = self.delivery
            at_ms = old.at_ms if problem and old.problem else now_ms
            self.delivery = Delivery(old.failures + (problem is not None), problem, at_ms)
        if problem is not None and problem != old.problem:
            log.error("alert channel %s failed: %s", self.channel.name, problem)
        elif problem is None and old.problem is not None:
            log.info("alert channel %s works again", self.channel.name)

    def _save_delivery_state(self) -> None:
        with self._lock:
            if self._path is not None and not self._is_closed:
                save_alert_episodes(self._path, self._episodes)


def _format_error_with_hint(error: HeroctlError) -> str:
    return error.message if error.hint is None else f"{error.message}; {error.hint}"


def _must_this_node_send_notice(notice: Notice, notified_by: str, evaluation: Evaluation) -> bool:
    """Check whether this node is responsible for sending an alert notification.

    The member that announced an alert also announces its resolution, if that member is still
    connected. The member that now sends notifications may never have seen the alert.
    """
    is_sender = evaluation.sender_id == evaluation.own_id
    if notice.alert.is_local or notice.event is not Event.ENDED:
        return notice.alert.is_local or is_sender
    return notified_by == evaluation.own_id or (
        is_sender and notified_by not in evaluation.peer_ids
    )


def _is_notice_presumed_sent_by_peer(notice: Notice, now_ms: int) -> bool:
    return notice.event is not Event.BEGINS or now_ms - notice.since_ms >= HAND_OVER_MS


def load_alert_episodes(path: Path) -> Episodes:
    """Load the episodes (alert occurrences and their delivery state) from a file.

    A missing or unreadable file gives no episodes, so active alerts are sent again rather than
    lost.
    """
    if not path.exists():
        return {}
    try:
        text = read_private_file(path, max_bytes=_BYTES_MAX, any_mode=True)
        episodes = [_parse_episode(value) for value in json.loads(text)]
    except (FileFault, ValueError, KeyError, TypeError) as error:
        log.warning("cannot read %s, so active alerts will be sent again: %s", path, error)
        return {}
    return {episode.alert.key: episode for episode in episodes}


def save_alert_episodes(path: Path, episodes: Episodes) -> None:
    """Durably save the episodes (alert occurrences) for which notifications were sent.

    Raises FileFault if the file cannot be written.
    """
    records = [
        _serialize_episode(episode)
        for episode in episodes.values()
        if episode.notified_ms is not None
    ]
    with wrap_os_errors(path.parent):
        path.parent.mkdir(mode=0o700, exist_ok=True)
    write_atomic(path, json.dumps(records, indent=1).encode())


def _serialize_episode(episode: Episode) -> dict[str, Any]:
    fields = ["name", "subject", "severity", "text", "action", "is_local"]
    alert = {field: getattr(episode.alert, field) for field in fields}
    return {
        "alert": alert,
        "since_ms": episode.since_ms,
        "gone_ms": episode.gone_ms,
        "told_ms": episode.notified_ms,
        "teller": episode.notified_by,
    }


def _parse_episode(value: dict[str, Any]) -> Episode:
    fields = value["alert"]
    fields["text"] = redact(str(fields["text"]))  # An old file has errors of tasks unredacted.
    alert = Alert(**{**fields, "severity": Severity(fields["severity"])})
    since_ms = int(value["since_ms"])
    notified_ms = int(value["told_ms"])
    return Episode(alert, since_ms, notified_ms=notified_ms, notified_by=str(value["teller"]))
