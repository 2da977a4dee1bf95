"""Which of its keys a cluster uses, and how a key change moves on. This module is pure.

A chain is the list of key ids in the key file, newest first. Adjacent stages work together,
so the nodes need not switch at the same moment.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Any, Final

from ..base.deferred import dataclass
from ..values.value import build_dataclass

_RECORDED_KEYS: Final = 256  # The size of the record is limited. The kit keeps the older keys too.


class KeyStage(StrEnum):
    """The progress of a change to one key."""

    INSTALLED = "installed"  # Nodes present the old key and accept both.
    IN_USE = "in_use"  # Nodes present the new key and accept both. Backups use the new one.
    RETIRED = "retired"  # Nodes accept only the new key. The API still has the old CA.
    DONE = "done"

    def describe(self) -> str:
        """Describe for the operator what the old key can still do."""
        return {
            KeyStage.INSTALLED: "the old key is still in use",
            KeyStage.IN_USE: "the new key is in use, but the old key is still accepted",
            KeyStage.RETIRED: "the old key is locked out; clients still see the old CA",
            KeyStage.DONE: "the old key is locked out",
        }[self]


@dataclass(frozen=True, slots=True)
class KeyState:
    """The keys in use, as the cluster records them and as each node caches them.

    Attributes:
        presented: The key that nodes prove to each other, and that seals the keyring.
        also_accepted: The previous key, while some members may still present it.
        api: The key of the API's CA, while that is not `presented`.
        backup: The key that encrypts backups, if one was recorded.
        retired: The keys that must never encrypt a backup again.
        is_tentative: Whether the node knows only its key, but not yet the stage of the change.
    """

    presented: str
    also_accepted: str = ""
    api: str = ""
    backup: str = ""
    retired: tuple[str, ...] = ()
    is_tentative: bool = False

    def get_stage(self, key_id: str) -> KeyStage:
        """Return how far the change to `key_id` has come."""
        if self.presented != key_id:
            return KeyStage.INSTALLED
        if self.also_accepted:
            return KeyStage.IN_USE
        return KeyStage.RETIRED if self.api else KeyStage.DONE

    def with_next_stage(self, chain: Sequence[str]) -> KeyState:
        """Return the state after the next stage of the change to the newest key has begun."""
        state = replace(self, is_tentative=False)
        if self.presented == chain[0]:
            return replace(state, also_accepted="", api=self.api if self.also_accepted else "")
        state = state.with_presented(chain[0]).with_backup_key(chain[0], chain[1:_RECORDED_KEYS])
        return replace(state, also_accepted=self.presented, is_tentative=False)

    def with_presented(self, key_id: str) -> KeyState:
        """Return the state of a node that moves its peer connections, but not its API, to a key."""
        api = self.api or self.presented
        return replace(self, presented=key_id, also_accepted="", api=api, is_tentative=True)

    def with_backup_key(self, key_id: str, replaced: Iterable[str]) -> KeyState:
        """Return the state in which `key_id` encrypts backups and `replaced` are retired."""
        return replace(self, backup=key_id, retired=tuple(sorted({*self.retired, *replaced})))

    def merge(self, recorded: KeyState | None, chain: Sequence[str]) -> KeyState:
        """Return the later of this node's state and the record, so that a node never goes back."""
        if recorded is None:
            return self.without_oldest(chain)

        def rank(state: KeyState) -> tuple[int, bool, bool, bool]:
            position = -chain.index(state.presented)
            return position, not state.is_tentative, not state.also_accepted, not state.api

        later = max(recorded, self, key=rank) if recorded.presented in chain else self
        backup = self.backup if recorded.backup in ("", *self.retired) else recorded.backup
        return later.with_backup_key(backup, (*self.retired, *recorded.retired)).without_oldest(
            chain
        )

    def without_oldest(self, chain: Sequence[str]) -> KeyState:
        """Return the state without the retired keys that are too old to be recorded."""
        if not (oldest := chain[_RECORDED_KEYS:]):
            return self
        return replace(self, retired=tuple(sorted(set(self.retired).difference(oldest))))

    def list_newer(self, chain: Sequence[str]) -> Sequence[str]:
        """Return the keys that are installed, but not presented yet."""
        return chain[: chain.index(self.presented)]

    def choose_backup_key(self, held: Sequence[str], configured: str) -> str | None:
        """Return the one of `held` that encrypts backups, or None if the current key is missing.

        `configured` is the node's own choice. It replaces the recorded key only if it comes first.
        """
        if self.backup and self.backup not in held:
            return None
        usable = (key_id for key_id in held if key_id not in self.retired)
        return next((key_id for key_id in usable if key_id in (configured, self.backup)), None)


def parse_key_state(value: Mapping[str, Any]) -> KeyState:
    return build_dataclass(KeyState, {**value, "retired": tuple(value["retired"])})
