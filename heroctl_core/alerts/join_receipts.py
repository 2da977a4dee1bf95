"""Share between the members which `member_joined` notifications have been delivered.

A new leader repeats recent notifications, in case the old one did not deliver them. A join is
usually followed by a rolling restart, which updates the peers, so every member would announce it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ..errors import NotApplied, OutcomeUnknown
from ..services.backup_records.backup_store import Backups
from ..services.backup_records.declarations import MEMBERS
from ..services.backup_records.record_types import KnownMembers
from .message import Episode

_ALERT_NAME: Final = "member_joined"


class JoinReceipts:
    """One node's access to the receipts in the record of the known members. Thread-safe."""

    def __init__(self, records: Backups) -> None:
        self._records = records

    def read_senders(self, channel: str) -> Mapping[tuple[str, str], str]:
        """Return the id of the member that has notified `channel`, by alert key. Never blocks."""
        known = MEMBERS.read(self._records)
        receipts = known.get("notified_by", {}) if known else {}
        return {
            (_ALERT_NAME, name): senders[channel]
            for name, senders in receipts.items()
            if channel in senders
        }

    def record(self, channel: str, episode: Episode) -> None:
        """Store a receipt if the delivered `episode` is a join that has none."""
        if episode.alert.name != _ALERT_NAME:
            return
        known = MEMBERS.read(self._records)
        if _add_receipt(known, channel, episode) == known:
            return
        with suppress(NotApplied, OutcomeUnknown):  # The next evaluation tries again.
            MEMBERS.change(self._records, lambda latest: _add_receipt(latest, channel, episode))


def _add_receipt(known: KnownMembers | None, channel: str, episode: Episode) -> KnownMembers | None:
    name = episode.alert.subject
    if known is None or name not in known["joined_ms"]:
        return known
    if (episode.notified_ms or 0) < known["joined_ms"][name]:
        return known  # The notification was about an earlier member of this name.
    receipts = known.get("notified_by", {})
    senders = {channel: episode.notified_by} | receipts.get(name, {})
    return {**known, "notified_by": receipts | {name: senders}}
