"""Tells one channel what there is to tell, until it was taken.

What it was told is in a file, so that a restart tells nothing twice. There is no queue: a channel
that was down hears what is true when it comes back, not what was, and nothing grows meanwhile. It
is a file of the node, because the replicated state cannot be written without a quorum, which is
when people must hear of it."""

from __future__ import annotations

import json
import logging
import math
import threading
from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from ..base.files import faults, read_private, write_atomic
from ..errors import FileFault, HeroctlError
from .alert import Alert, Severity
from .message import (
    TEST,
    Channel,
    Episode,
    Episodes,
    Event,
    Message,
    Notice,
    due,
    observed,
    one_line,
    told,
)

HAND_OVER_MS: Final = 120_000  # what began before was told by the leader, if it lived so long
SKIPPED_MAX: Final = 60

_BYTES_MAX: Final = 16 << 20

log = logging.getLogger("heroctl.alerts")


@dataclass(frozen=True, slots=True)
class Evaluation:
    """What holds at a moment, and which member tells what every member knows: the others take it
    that people were told. Members are named by id."""

    now_ms: int
    alerts: tuple[Alert, ...]
    own: str
    speaker: str | None  # None: nobody speaks at this moment
    others: frozenset[str] = frozenset()  # connected members


@dataclass(frozen=True, slots=True)
class Delivery:
    """How a channel does. `problem`: what went wrong with the last message, None: nothing did."""

    failures: int = 0  # since the start
    problem: str | None = None
    at_ms: int = 0  # when the last message was sent, or when the first of these problems came


class Teller:
    """One channel. `path` is the file with what it was told; None: forgotten with this process. One
    thread calls `tell`, any the rest."""

    def __init__(self, channel: Channel, cluster: str, node: str, path: Path | None = None) -> None:
        self.channel = channel
        self.delivery = Delivery()
        self.sending_ms = math.inf  # when the message under way was begun
        self._sender = cluster, node
        self._path = path
        self._episodes: Episodes = {} if path is None else read_told(path)
        self._lock = threading.Lock()
        self._is_closed = False
        self._to_skip = self._skipped = 0
        self._pause_ms = range(0)  # the channel asked for it

    def close(self) -> None:
        """No file is written after it returns, even when a message is under way."""
        with self._lock:
            self._is_closed = True

    def tell(self, found: Evaluation) -> None:
        """Sends what is due. What nobody took is due again at a later evaluation, as it is then."""
        episodes = observed(self._episodes, found.alerts, found.now_ms)
        notices = due(episodes, found.now_ms)
        mine = tuple(n for n in notices if _is_mine(n, episodes[n.alert.key].teller, found))
        own_keys = {n.alert.key for n in mine}
        others = [n for n in notices if n.alert.key not in own_keys and _was_told(n, found.now_ms)]
        episodes = told(episodes, others, found.now_ms, found.speaker or "")
        is_sent = bool(mine) and self._is_time(found.now_ms) and self.send(mine, found.now_ms)
        self._episodes = told(episodes, mine if is_sent else (), found.now_ms, found.own)
        if others or is_sent:
            self._save()

    @property
    def known(self) -> Collection[tuple[str, str]]:
        """The keys of the alerts that hold, or did until a moment ago."""
        return self._episodes.keys()

    def dated(self, alert: Alert) -> Alert:
        """The alert with when it was seen first, where nothing else tells when it began."""
        episode = self._episodes.get(alert.key)
        if alert.since_ms is not None or episode is None:
            return alert
        return replace(alert, since_ms=episode.since_ms)

    def test(self, now_ms: int) -> bool:
        """Sends a message that says it is a test; whether somebody took it."""
        return self.send((Notice(Event.TEST, TEST, now_ms),), now_ms)

    def send(self, notices: tuple[Notice, ...], now_ms: int) -> bool:
        """Whether somebody took them; `delivery` says what went wrong."""
        self.sending_ms = now_ms
        try:
            problem = self.channel.send(Message(*self._sender, now_ms, notices))
            is_taken = True
        except HeroctlError as error:
            problem, is_taken = _told_with_hint(error), False
            if wait_s := getattr(error, "retry_after_s", 0):
                self._pause_ms = range(now_ms, now_ms + 1_000 * wait_s)
        finally:
            self.sending_ms = math.inf
        self._to_skip = 0 if is_taken else min(2 * self._to_skip + 1, SKIPPED_MAX)
        self._note(None if problem is None else one_line(problem), now_ms)
        return is_taken

    def _is_time(self, now_ms: int) -> bool:
        """Whether enough was skipped since the last failure, and the channel takes more."""
        if now_ms in self._pause_ms:  # not before it either: a clock may have been put back
            return False
        self._skipped = self._skipped + 1 if self._skipped < self._to_skip else 0
        return self._skipped == 0

    def _note(self, problem: str | None, now_ms: int) -> None:
        """Keeps how it went; logs a problem when it is a new one."""
        with self._lock:
            old = self.delivery
            at_ms = old.at_ms if problem and old.problem else now_ms
            self.delivery = Delivery(old.failures + (problem is not None), problem, at_ms)
        if problem is not None and problem != old.problem:
            log.error("alert channel %s failed: %s", self.channel.name, problem)
        elif problem is None and old.problem is not None:
            log.info("alert channel %s works again", self.channel.name)

    def _save(self) -> None:
        with self._lock:
            if self._path is not None and not self._is_closed:
                write_told(self._path, self._episodes)


def _told_with_hint(error: HeroctlError) -> str:
    return error.message if error.hint is None else f"{error.message}; {error.hint}"


def _is_mine(notice: Notice, teller: str, found: Evaluation) -> bool:
    """Whether this node has to tell it. The end is told by who told the rest, if it still lives:
    who speaks now may never have seen the alert."""
    speaks = found.speaker == found.own
    if notice.alert.is_local or notice.event is not Event.ENDED:
        return notice.alert.is_local or speaks
    return teller == found.own or (speaks and teller not in found.others)


def _was_told(notice: Notice, now_ms: int) -> bool:
    """Whether the node that speaks has told it, as far as this one can know."""
    return notice.event is not Event.BEGINS or now_ms - notice.since_ms >= HAND_OVER_MS


def read_told(path: Path) -> Episodes:
    """What write_told() wrote. Without a file that can be read everything is told once more:
    nothing is lost by that."""
    if not path.exists():
        return {}
    try:
        text = read_private(path, max_bytes=_BYTES_MAX, any_mode=True)
        episodes = [_episode(value) for value in json.loads(text)]
    except (FileFault, ValueError, KeyError, TypeError) as error:
        log.warning("%s cannot be used, current alerts are told again: %s", path, error)
        return {}
    return {episode.alert.key: episode for episode in episodes}


def write_told(path: Path, episodes: Episodes) -> None:
    """Keeps what was told, durably; FileFault."""
    told = [_kept(episode) for episode in episodes.values() if episode.told_ms is not None]
    with faults(path.parent):
        path.parent.mkdir(mode=0o700, exist_ok=True)
    write_atomic(path, json.dumps(told, indent=1).encode())


def _kept(episode: Episode) -> dict[str, Any]:
    """As an older release reads it, too."""
    fields = ["name", "subject", "severity", "text", "action", "is_local"]
    alert = {field: getattr(episode.alert, field) for field in fields}
    return {
        "alert": alert,
        "since_ms": episode.since_ms,
        "gone_ms": episode.gone_ms,
        "told_ms": episode.told_ms,
        "teller": episode.teller,
    }


def _episode(value: dict[str, Any]) -> Episode:
    """As far as it was told; whether it still holds has to be seen anew."""
    fields = value["alert"]
    alert = Alert(**{**fields, "severity": Severity(fields["severity"])})
    since_ms, told_ms = int(value["since_ms"]), int(value["told_ms"])
    return Episode(alert, since_ms, told_ms=told_ms, teller=str(value["teller"]))
