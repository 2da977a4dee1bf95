"""Evaluates every few seconds which alerts hold, and lets every channel tell them.

Every node has the same alerts from the same records, and one of them speaks. So nobody hears a
thing twice in normal times, and everybody hears it when one node is left.

The nodes do not ask each other who told what: that would need the network that may be what is
broken. The price is a message that comes twice when the leader changes within two minutes of it.
"""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from ..backup.rehearsal import refuse_in_rehearsal
from ..base.clock import Clock
from ..base.deprecation import warn_renamed
from ..base.periodic import INTERVAL_S, Duties, Duty
from ..catalogue.access_control.authorization import OPERATOR, Actor, check_right
from ..errors import CommandRejected
from ..raft.interface import RaftStatus, Replicator
from .acknowledgements import Acknowledgements
from .alert import Alert, Severity
from .facts import Facts
from .message import QUIET_MS, Channel, Event, Message, one_line
from .notifier import Delivery, Evaluation, Teller
from .rules import holding
from .visibility import redact_alert

SETTLED_S: Final = 60.0  # what a node that starts does not know by then, it will not learn soon
LEADERLESS_S: Final = 60.0  # no election takes so long
FAILING_MS: Final = 300_000  # other channels hear of it then
TEST_TIMEOUT_S: Final = 25.0  # clients wait longer
log = logging.getLogger("heroctl.alerts")


class Log:
    """The channel that is always there: one line in the node's own log for each notice."""

    name: Final = "log"

    def send(self, message: Message) -> None:
        """See Channel."""
        for notice in message.notices:
            alert, is_over = notice.alert, notice.event is Event.ENDED
            is_critical = alert.severity is Severity.CRITICAL
            level = logging.INFO if is_over else logging.ERROR if is_critical else logging.WARNING
            told = f"over: {alert.name}" if is_over else f"{alert.name}: {one_line(alert.text)}"
            log.log(level, "%s", told)


def speaker(status: RaftStatus, leaderless_s: float) -> str | None:
    """The id of the member that tells what every member knows: the leader, or when there is none
    for a while the first of those that this node still hears, and itself."""
    if status.leader_id is not None or leaderless_s < LEADERLESS_S:
        return status.leader_id
    heard = (
        member.member_id
        for member in status.members
        if member.connected and member.heard_s is not None and member.heard_s < LEADERLESS_S
    )
    return min(status.member_id, *heard)


class Alerts:
    """The alerts of one node and who hears of them. Any thread."""

    def __init__(
        self,
        replicator: Replicator,
        facts: Callable[[Mapping[str, str]], Facts | None],
        acknowledged: Acknowledgements,
        channels: Iterable[Channel],
        folder: Path,
        clock: Clock,
        *,
        cluster: str,
        node: str,
        every_s: float = INTERVAL_S,
    ) -> None:
        """`facts` gets the channels that fail, with the reason; it gives None while the node
        belongs to no cluster. In `folder` is what each channel was told."""
        self._replicator = replicator
        self._facts = facts
        self._acknowledged = acknowledged
        self._clock = clock
        self._started_s = self._led_s = clock.monotonic_s()
        self._log = Teller(Log(), cluster, node)
        self._tellers = [Teller(c, cluster, node, folder / f"{c.name}.json") for c in channels]
        self._newest = Evaluation(0, (), "", None)
        telling = [Duties(self._telling(teller), every_s=every_s) for teller in self._tellers]
        looking = Duties(self.evaluate, self._end_acknowledged, every_s=every_s)
        self._threads = [looking, *telling]

    def start(self) -> None:
        """Begins to evaluate and to tell. Each channel has a thread: a slow one holds no other."""
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Nothing is written after it returns. It does not wait for a message under way."""
        for teller in self._tellers:
            teller.close()
        for thread in self._threads:
            thread.close(wait_s=0.5)

    @property
    def current(self) -> tuple[Alert, ...]:
        """What held at the last evaluation, a few seconds ago, and who was on it; at once, also
        when the engine hangs."""
        return self._newest.alerts

    @property
    def deliveries(self) -> Mapping[str, Delivery]:
        """How each channel does."""
        return {teller.channel.name: teller.delivery for teller in self._tellers}

    def list_warnings(self) -> list[str]:
        """Return a warning for each alerting thread that fails: alerts may be missing then."""
        return [warning for thread in self._threads for warning in thread.list_warnings()]

    def evaluate(self) -> None:
        """Finds what holds now, and writes what is new to the log."""
        status, now_s = self._replicator.status(), self._clock.monotonic_s()
        if status.leader_id is not None:
            self._led_s = now_s
        if not math.isfinite(status.last_contact_s) and now_s - self._started_s < SETTLED_S:
            return  # its records are from before its start
        facts = self._facts(self._failing())
        if facts is None:
            return
        found = holding(facts, self._newest.alerts)
        if self._replicator.machine.is_paused:  # after a restore, which nobody may have meant
            found = tuple(alert for alert in found if alert.is_local)
        own, others = status.member_id, (m.member_id for m in status.members if m.connected)
        speaks = speaker(status, now_s - self._led_s)
        self._log.tell(Evaluation(facts.now_ms, found, own, own))
        found = self._acknowledged.with_them(map(self._log.dated, found))
        self._newest = Evaluation(facts.now_ms, found, own, speaks, frozenset(others) - {own})

    def look(self) -> None:
        """Call `evaluate`. This name is deprecated."""
        warn_renamed("alerts.look()", "alerts.evaluate()")
        self.evaluate()

    def acknowledge(self, name: str, subject: str = "", *, actor: Actor = OPERATOR) -> Alert:
        """Notes for every node that the actor is on an alert, in place of who was before; the alert
        with it. It ends with the alert, and keeps no message back. CommandRejected denied, or
        not_found when this node does not see such an alert; NotApplied, OutcomeUnknown."""
        check_right(actor, "write", "operator", "alerts")
        alert = next((alert for alert in self.current if alert.key == (name, subject)), None)
        if alert is None:
            of = f" of {subject}" if subject else ""
            raise CommandRejected(
                "not_found", f"no alert {name}{of} holds here", hint="see heroctl alert list"
            )
        by = self._acknowledged.put(alert, actor, self._replicator.clock_ms())
        seen, newest = replace(alert, acknowledged=by), self._newest
        alerts = tuple(seen if each.key == alert.key else each for each in newest.alerts)
        self._newest = replace(newest, alerts=alerts)
        return replace(redact_alert(seen, actor), subject=subject, acknowledged=by)

    def _end_acknowledged(self) -> None:
        """An alert that comes and goes is one, so who is on it stays on it for a while."""
        newest = self._newest
        if newest.now_ms:
            leads, before_ms = self._replicator.status().role == "leader", newest.now_ms - QUIET_MS
            self._acknowledged.end(self._log.known, before_ms, leads=leads)

    def test(self, *, actor: Actor = OPERATOR) -> Mapping[str, str | None]:
        """Sends a message over every channel of this node at once; what went wrong with each, None
        for nothing. Waits at most 25 s for the channels. CommandRejected denied."""
        check_right(actor, "write", "operator", "alerts")
        refuse_in_rehearsal(self._replicator)
        now_ms = self._replicator.clock_ms()
        until_s = self._clock.monotonic_s() + TEST_TIMEOUT_S
        threads = {
            teller: threading.Thread(target=teller.test, args=(now_ms,), daemon=True)
            for teller in self._tellers
        }
        for thread in threads.values():
            thread.start()
        for thread in threads.values():
            thread.join(max(0.0, until_s - self._clock.monotonic_s()))
        return {
            teller.channel.name: f"no answer within {TEST_TIMEOUT_S:g} s"
            if thread.is_alive()
            else teller.delivery.problem
            for teller, thread in threads.items()
        }

    def _telling(self, teller: Teller) -> Duty:
        def tell() -> None:
            if self._newest.now_ms and not self._replicator.machine.is_rehearsal:
                teller.tell(self._newest)

        return tell

    def _failing(self) -> Mapping[str, str]:
        """An answer that comes byte by byte never ends, and is no problem that was noted."""
        now_ms = self._replicator.clock_ms()

        def lasts(since_ms: float) -> bool:  # a time to come is of before the clock went back
            return not now_ms - FAILING_MS < since_ms <= now_ms

        endless = {
            teller.channel.name: "its answer does not end"
            for teller in self._tellers
            if teller.sending_ms < math.inf and lasts(teller.sending_ms)
        }
        return endless | {
            name: delivery.problem
            for name, delivery in self.deliveries.items()
            if delivery.problem is not None and lasts(delivery.at_ms)
        }
