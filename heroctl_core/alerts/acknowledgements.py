"""Alert acknowledgements, which are replicated to every node and end with their alert."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from hashlib import sha256
from typing import Final

from ..services.access_control.authorization import Actor
from ..services.backup_records.backup_store import Backups
from ..services.backup_records.declarations import ACKNOWLEDGEMENTS
from ..values.alerts import Acknowledgement, Alert

TOKEN_ALERTS: Final = ("token_expires", "token_expired")


class Acknowledgements:
    """One node's access to the cluster's alert acknowledgements. Thread-safe."""

    def __init__(self, records: Backups, node: str) -> None:
        self._records = records
        self._node = node

    def attach_to_alerts(self, alerts: Iterable[Alert]) -> tuple[Alert, ...]:
        """Return the alerts with their acknowledgements. Does not block or need a quorum."""
        active_by_key = {
            self._get_acknowledgement_key(a): a
            for a in self._records.acknowledgements()
            if not a.is_over
        }
        return tuple(
            replace(
                alert, acknowledged=active_by_key.get((*alert.key, self._get_owning_node(alert)))
            )
            for alert in alerts
        )

    def put(self, alert: Alert, actor: Actor, now_ms: int) -> Acknowledgement:
        """Record that `actor` acknowledged the alert, replacing any earlier acknowledgement.

        Raises NotApplied or OutcomeUnknown.
        """
        acknowledgement = Acknowledgement(
            *alert.key, actor.name, now_ms, self._get_owning_node(alert)
        )
        self._write_acknowledgement(acknowledgement)
        return acknowledgement

    def end_resolved(
        self, active_keys: Collection[tuple[str, str]], before_ms: int, *, is_leader: bool
    ) -> None:
        """End the acknowledgements made before `before_ms` whose alerts are no longer active.

        The leader ends those of cluster-wide alerts, and each node ends those of its local alerts.
        """
        for record in self._records.acknowledgements():
            is_responsible = record.node == self._node or (is_leader and not record.node)
            is_resolved = (
                record.alert,
                record.subject,
            ) not in active_keys and record.at_ms < before_ms
            if is_responsible and is_resolved and not record.is_over:
                self._write_acknowledgement(replace(record, is_over=True))

    def _write_acknowledgement(self, acknowledgement: Acknowledgement) -> None:
        # The subject may be a path, which is not a valid record name, so it is hashed.
        digest = sha256(repr(self._get_acknowledgement_key(acknowledgement)).encode()).hexdigest()
        ACKNOWLEDGEMENTS[digest[:32]].write(self._records, acknowledgement)

    def _get_owning_node(self, alert: Alert) -> str:
        """Return this node's name for a local alert, or "" for a cluster-wide alert."""
        return self._node if alert.is_local else ""

    @staticmethod
    def _get_acknowledgement_key(acknowledgement: Acknowledgement) -> tuple[str, str, str]:
        return acknowledgement.alert, acknowledgement.subject, acknowledgement.node
