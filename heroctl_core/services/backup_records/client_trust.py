"""Remember which tokens' clients trust the CA of a new key, whichever node they have reached."""

from __future__ import annotations

from functools import partial

from ..access_control.tokens import derive_accessor
from .backup_store import Backups
from .declarations import CLIENT_TRUST
from .record_types import TrustingTokens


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
        return accessor in self._list_accessors(CLIENT_TRUST[accessor[0]].read(self._backups))

    def record(self) -> None:
        """Replicate the queued tokens, and wait for a quorum."""
        for token in list(self._unrecorded):
            if not self.is_ready(token):
                accessor = derive_accessor(token)
                CLIENT_TRUST[accessor[0]].change(self._backups, partial(self._add, accessor))
            self._unrecorded.discard(token)

    def _list_accessors(self, stored: TrustingTokens | None) -> list[str]:
        return stored["accessors"] if stored and stored["key_id"] == self._key_id else []

    def _add(self, accessor: str, stored: TrustingTokens | None) -> TrustingTokens:
        return {"key_id": self._key_id, "accessors": [*self._list_accessors(stored), accessor]}
