"""Remember which tokens' clients trust the CA of a new key, whichever node they have reached."""

from __future__ import annotations

from functools import partial
from typing import Any

from .access_control.tokens import derive_accessor
from .backups import TRUST_PREFIX, Backups


class ClientTrust:
    """The tokens that have named the CA of `key_id`. Thread-safe.

    They are spread over 16 records, because the size of a record is limited.
    """

    def __init__(self, backups: Backups, key_id: str) -> None:
        self._backups = backups
        self._key_id = key_id
        self._unrecorded: set[str] = set()

    def note(self, token: str) -> None:
        """Queue a token for `record`. Never blocks."""
        self._unrecorded.add(token)

    def is_ready(self, token: str) -> bool:
        """Check whether the cluster has recorded that a client with this token trusts the CA."""
        accessor = derive_accessor(token)
        return accessor in self._list_accessors(self._backups.record(TRUST_PREFIX + accessor[0]))

    def record(self) -> None:
        """Replicate the queued tokens, and wait for a quorum."""
        for token in list(self._unrecorded):
            if not self.is_ready(token):
                accessor = derive_accessor(token)
                self._backups.change(TRUST_PREFIX + accessor[0], partial(self._add, accessor))
            self._unrecorded.discard(token)

    def _list_accessors(self, stored: dict[str, Any] | None) -> list[str]:
        return stored["accessors"] if stored and stored["key_id"] == self._key_id else []

    def _add(self, accessor: str, stored: dict[str, Any] | None) -> dict[str, Any]:
        return {"key_id": self._key_id, "accessors": [*self._list_accessors(stored), accessor]}
