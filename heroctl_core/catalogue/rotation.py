"""Replaces the data key that seals secrets; at no moment is there one that cannot be opened.

A new key joins the keyring and seals from then on. The leader seals anew what is there, former
versions too, lets only the new key seal, reads them once more, and drops the old one. What is left
to do can be read from the rows, so whoever leads goes on.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from ..base.codec import unpack
from ..base.deprecation import warn_renamed
from ..crypto.keys import BackupKey
from ..crypto.sealed import Keyring
from ..errors import CommandRejected
from ..raft.interface import WRITE_TIMEOUT_S, Replicator
from ..state.commands import CloseKeyring, PutKeyring, ResealSecret
from ..state.machine import View
from ..state.secrets import KEYRING_KEY, data_key_of, sealed_texts
from .access_control.authorization import OPERATOR, Actor, check_right
from .reads import Fields, Reader
from .writes import Writer

_SECRETS_AT_ONCE: Final = 50  # they may be large
# By then each write that was sealed by an old key has its answer, or will be refused.
_UNDER_WAY_MS: Final = int(WRITE_TIMEOUT_S * 1000) + 2000

log = logging.getLogger("heroctl.keyring")


class KeyringSource:
    """Gives the keyring that seals and opens secrets. Any thread.

    The row is looked at each time, so that a keyring that came with a restore is used at once;
    unwrapping is done only when it changed.
    """

    def __init__(self, replicator: Replicator, writer: Writer, keys: Sequence[BackupKey]) -> None:
        """The first of `keys` wraps, all unwrap."""
        self._replicator = replicator
        self._writer = writer
        self._keys = keys
        self._last: tuple[bytes, Keyring] | None = None

    def stored(self) -> Keyring | None:
        """The cluster's keyring, None before the first secret. WrongKey when no key opens it."""
        return self.opened(self._replicator.machine.get("keyring", KEYRING_KEY))

    def of(self, view: View) -> Keyring | None:
        """The keyring that opens the secrets of that view: a later one may lack their data key."""
        return self.opened(view.get("keyring", KEYRING_KEY))

    def wrap(self, keyring: Keyring) -> bytes:
        """The keyring as its row has it."""
        return keyring.wrap(self._keys[0])

    def opened(self, row: bytes | None) -> Keyring | None:
        """The keyring in a row of its table, None without one. WrongKey when no key opens it."""
        if row is None:
            return None
        last = self._last
        if last is not None and last[0] == row:
            return last[1]
        keyring = Keyring.unwrap(unpack(row)["wrapped"], self._keys)
        self._last = (row, keyring)
        return keyring

    def current(self) -> Keyring:
        """The cluster's keyring; the first caller of a new cluster makes it."""
        keyring = self.stored()
        if keyring is not None:
            return keyring
        wrapped = self.wrap(Keyring.create())
        try:
            self._writer.write(PutKeyring(wrapped, expect=0), OPERATOR)
        except CommandRejected as error:
            if error.reason != "conflict":  # somebody else was first: theirs counts
                raise
        self._replicator.read_barrier().result()
        keyring = self.stored()
        assert keyring is not None
        return keyring


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a change of the data key is."""

    secrets: int
    left: int  # secrets that are still sealed by an old key
    is_done: bool  # no old key is in the keyring any more

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return {"secrets": self.secrets, "left": self.left, "done": self.is_done}


class Rotation:
    """Replaces the data key that seals secrets, begun on any node and done by the leader. Any
    thread."""

    def __init__(
        self, replicator: Replicator, writer: Writer, reader: Reader, keyring: KeyringSource
    ) -> None:
        self._replicator = replicator
        self._writer = writer
        self._reader = reader
        self._keyring = keyring

    def begin(self, *, request_id: bytes | str | None = None, actor: Actor = OPERATOR) -> Progress:
        """Adds a new data key, by which the leader then seals every secret anew, unless a change is
        under way: that one goes on. Looks at all secrets first: Damaged or WrongKey when one does
        not open, before anything is changed. Waits for a quorum and fails as calls that write."""
        check_right(actor, "write", "operator", "*")
        self._keyring.current()
        view = self._reader.view("linearizable")
        keyring, row = self._of(view)
        if not keyring.has_old_keys:
            for name, fields in _secrets(view):
                for sealed in sealed_texts(fields):
                    keyring.open(name, sealed)
            wrapped = self._keyring.wrap(keyring.with_new_key())
            self._writer.write(PutKeyring(wrapped, row["revision"]), actor, request_id)
        return self.progress(actor=actor)

    def progress(self, *, actor: Actor = OPERATOR) -> Progress:
        """How far it is, counted in the rows. Waits for a quorum and fails as calls that read."""
        check_right(actor, "write", "operator", "*")
        view = self._reader.view("linearizable")
        keyring = self._keyring.of(view)
        if keyring is None or not keyring.has_old_keys:
            return Progress(view.count("secrets"), 0, is_done=True)
        return Progress(view.count("secrets"), sum(1 for _ in _old(view, keyring)), is_done=False)

    def advance(self) -> None:
        """Does the next step, when this node leads and there is one. One thread."""
        keyring = self._keyring.stored()
        if keyring is None or not keyring.has_old_keys:
            return
        if self._replicator.status().role != "leader":
            return
        view = self._reader.view("linearizable")
        keyring, row = self._of(view)
        if keyring.has_old_keys and not self._seal_anew(view, keyring):
            self._close_or_drop(keyring, row)

    def look(self) -> None:
        """Call `advance`. This name is deprecated."""
        warn_renamed("rotation.look()", "rotation.advance()")
        self.advance()

    def _seal_anew(self, view: View, keyring: Keyring) -> bool:
        """Whether there was something to do. What somebody writes at that moment stays as it is:
        the next step finds it."""
        old = _old(view, keyring)
        found = False
        while batch := list(islice(old, _SECRETS_AT_ONCE)):
            found = True
            commands = [_sealed_anew(keyring, name, fields) for name, fields in batch]
            for future in [self._writer.submit(command, OPERATOR) for command in commands]:
                future.result()
        return found

    def _close_or_drop(self, keyring: Keyring, row: Fields) -> None:
        """Nothing in the rows needs the old keys: first nothing may be sealed by them any more, and
        when that has brought nothing new, they go."""
        if row.get("data_key") == keyring.active:
            keyring = keyring.without_old_keys()
            log.info("the old data key is gone: %s seals every secret", keyring.active.hex())
        elif self._replicator.time_ms() - row["modified_ms"] < _UNDER_WAY_MS:
            return
        wrapped = self._keyring.wrap(keyring)
        self._writer.write(CloseKeyring(wrapped, keyring.active, row["revision"]), OPERATOR)

    def _of(self, view: View) -> tuple[Keyring, Fields]:
        """The keyring at that revision, and its row."""
        keyring, row = self._keyring.of(view), view.get("keyring", KEYRING_KEY)
        assert keyring is not None and row is not None
        return keyring, unpack(row)


def _secrets(view: View) -> Iterator[tuple[str, Fields]]:
    return ((name, unpack(row)) for name, row in view.items("secrets"))


def _old(view: View, keyring: Keyring) -> Iterator[tuple[str, Fields]]:
    """The secrets that need an old data key."""
    for name, fields in _secrets(view):
        if any(data_key_of(sealed) != keyring.active for sealed in sealed_texts(fields)):
            yield name, fields


def _sealed_anew(keyring: Keyring, name: str, fields: Fields) -> ResealSecret:
    texts = [keyring.seal(name, keyring.open(name, sealed)) for sealed in sealed_texts(fields)]
    return ResealSecret(name, texts, fields["revision"])
