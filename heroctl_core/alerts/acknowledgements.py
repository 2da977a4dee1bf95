"""Who said that they are on an alert: every node knows it, and it ends with the alert."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from hashlib import sha256

from ..catalogue.access_control.authorization import Actor
from ..catalogue.backup_records import Acknowledgement
from ..catalogue.backups import ALERTS, Backups
from .alert import Alert


class Acknowledgements:
    """Those of one cluster, seen from one node. Any thread."""

    def __init__(self, records: Backups, node: str) -> None:
        self._records = records
        self._node = node

    def with_them(self, alerts: Iterable[Alert]) -> tuple[Alert, ...]:
        """The alerts, each with who is on it; at once, also without a quorum."""
        known = {self._key(a): a for a in self._records.acknowledgements() if not a.is_over}
        return tuple(
            replace(alert, acknowledged=known.get((*alert.key, self._knows(alert))))
            for alert in alerts
        )

    def put(self, alert: Alert, actor: Actor, now_ms: int) -> Acknowledgement:
        """Notes that the actor is on it, in place of who was before. NotApplied, OutcomeUnknown."""
        own = Acknowledgement(*alert.key, actor.name, now_ms, self._knows(alert))
        self._write(own)
        return own

    def end(self, holding: Collection[tuple[str, str]], before_ms: int, *, leads: bool) -> None:
        """Ends those from before `before_ms` whose alerts hold no more: the leader those that every
        node sees, each node its own."""
        for each in self._records.acknowledgements():
            is_mine = each.node == self._node or (leads and not each.node)
            is_gone = (each.alert, each.subject) not in holding and each.at_ms < before_ms
            if is_mine and is_gone and not each.is_over:
                self._write(replace(each, is_over=True))

    def _write(self, own: Acknowledgement) -> None:
        # A subject may be a path, which is no name of a record.
        name = ALERTS + sha256(repr(self._key(own)).encode()).hexdigest()[:32]
        self._records.change(name, lambda _: own)

    def _knows(self, alert: Alert) -> str:
        """Which node alone can know it; "": any does."""
        return self._node if alert.is_local else ""

    @staticmethod
    def _key(own: Acknowledgement) -> tuple[str, str, str]:
        return own.alert, own.subject, own.node
