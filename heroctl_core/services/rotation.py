"""Rotate the data key that encrypts secrets, while every secret stays readable.

A new key is added to the keyring and is used for all new secrets. The leader re-encrypts the
existing ones, including their earlier versions. It then forbids writes with the old key, checks all
secrets once more and removes the old key. The remaining work can be derived from the rows, so a new
leader continues where the previous one stopped.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from ..base.codec import unpack
from ..base.deferred import dataclass
from ..base.service import Service
from ..crypto.keys import BackupKey
from ..crypto.sealed import Keyring
from ..errors import CommandRejected
from ..raft.interface import WRITE_TIMEOUT_S, Replicator
from ..state.commands import CloseKeyring, PutKeyring, ResealSecret
from ..state.secrets import KEYRING_KEY, list_ciphertexts, read_data_key_id
from ..state.view import View
from .access_control.authorization import OPERATOR, Actor, check_permission
from .reads import Fields, StateReader, wait_until_current
from .writes import CommandWriter

if TYPE_CHECKING:
    from ..responses.cluster import KeyRotationJson

_BATCH_SIZE: Final = 50  # Secrets can be large.
# After this long, every write encrypted with an old key has completed or will be rejected.
_IN_FLIGHT_WRITE_MS: Final = int(WRITE_TIMEOUT_S * 1000) + 2000

log = logging.getLogger("heroctl.keyring")


class KeyringSource:
    """The source of the keyring that encrypts and decrypts secrets. Thread-safe.

    The keyring's row is read on every call, so a restored keyring takes effect immediately. It is
    unwrapped again only if it has changed.
    """

    def __init__(
        self, replicator: Replicator, writer: CommandWriter, keys: Callable[[], Sequence[BackupKey]]
    ) -> None:
        """Use the first of the current `keys` to wrap the keyring, and any to unwrap it."""
        self._replicator = replicator
        self._writer = writer
        self._keys = keys
        self._cached: tuple[bytes, Keyring] | None = None

    def get_stored_keyring(self) -> Keyring | None:
        """Return the cluster's keyring, or None before the first secret. May raise WrongKey."""
        return self.unwrap_row(self._replicator.machine.get("keyring", KEYRING_KEY))

    def get_from_view(self, view: View) -> Keyring | None:
        """Return the keyring stored in `view`, a point-in-time view of the state.

        Use it to decrypt the secrets of the same view, because the current keyring may no longer
        have their keys.
        """
        return self.unwrap_row(view.get("keyring", KEYRING_KEY))

    def wrap(self, keyring: Keyring) -> bytes:
        """Encrypt the keyring for storage in its row."""
        return keyring.wrap(self._keys()[0])

    def unwrap_row(self, row: bytes | None) -> Keyring | None:
        """Unwrap the keyring in `row`, or return None if there is no row.

        Raises:
            WrongKey: None of the configured keys unwraps it.
        """
        if row is None:
            return None
        last = self._cached
        if last is not None and last[0] == row:
            return last[1]
        keyring = Keyring.unwrap(unpack(row)["wrapped"], self._keys())
        self._cached = (row, keyring)
        return keyring

    def get_or_create(self) -> Keyring:
        """Return the cluster's keyring, creating it if it does not exist yet."""
        keyring = self.get_stored_keyring()
        if keyring is not None:
            return keyring
        wrapped = self.wrap(Keyring.create())
        try:
            self._writer.write(PutKeyring(wrapped, expect=0), OPERATOR)
        except CommandRejected as error:
            # On a conflict, use the keyring that another caller created first.
            if error.reason != "conflict":
                raise
        wait_until_current(self._replicator)
        keyring = self.get_stored_keyring()
        assert keyring is not None
        return keyring


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a data key rotation.

    Attributes:
        secrets: The total number of secrets.
        left: The number of secrets that are still encrypted with an old key.
        is_done: Whether all old keys have been removed from the keyring.
    """

    secrets: int
    left: int
    is_done: bool

    def to_json(self) -> KeyRotationJson:
        """Return the progress in the JSON form of the API and the command line."""
        return {"secrets": self.secrets, "left": self.left, "done": self.is_done}


class Rotation(Service):
    """Rotation of the data key that encrypts secrets. Thread-safe.

    Any node can start a rotation, and the leader carries it out.
    """

    def __init__(
        self,
        replicator: Replicator,
        writer: CommandWriter,
        reader: StateReader,
        keyring: KeyringSource,
        reseal_shared_config: Callable[[], None] = lambda: None,
    ) -> None:
        self._reseal_shared_config = reseal_shared_config
        self._replicator = replicator
        self._writer = writer
        self._reader = reader
        self._keyring = keyring

    def begin(self, *, request_id: bytes | str | None = None, actor: Actor = OPERATOR) -> Progress:
        """Start rotating the data key, unless a rotation is already in progress.

        The cluster key and the recovery kit stay valid. `heroctl key change` replaces those.

        Every secret is test-decrypted before anything changes. The leader then re-encrypts them in
        the background. This call waits for a quorum and fails like any other write.

        Args:
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The progress of the rotation.

        Raises:
            Damaged: A secret is corrupt.
            WrongKey: A secret cannot be decrypted with the available keys.
        """
        check_permission(actor, "write", "operator", "*")
        self._keyring.get_or_create()
        self._reseal_shared_config()
        view = self._reader.view("linearizable")
        keyring, row = self._read_keyring(view)
        # A rotation that is already in progress would never get past a damaged secret.
        for name, fields in _decode_secrets(view):
            for sealed in list_ciphertexts(fields):
                keyring.open(name, sealed)
        if keyring.has_old_keys:  # This may repeat a write that is not uploaded yet.
            self._writer.wait_for_backup()
        else:
            wrapped = self._keyring.wrap(keyring.with_new_key())
            self._writer.write(PutKeyring(wrapped, row["revision"]), actor, request_id)
        return self.progress(actor=actor)

    def progress(self, *, actor: Actor = OPERATOR) -> Progress:
        """Return the progress of the rotation, counted from the stored secrets.

        This waits for a quorum and fails like any other read.

        Args:
            actor: The caller whose permissions are checked.
        """
        check_permission(actor, "write", "operator", "*")
        view = self._reader.view("linearizable")
        keyring = self._keyring.get_from_view(view)
        if keyring is None or not keyring.has_old_keys:
            return Progress(view.count("secrets"), 0, is_done=True)
        return Progress(
            view.count("secrets"),
            sum(1 for _ in _find_secrets_using_old_keys(view, keyring)),
            is_done=False,
        )

    def _advance(self) -> None:
        """Perform the next step of a rotation, if this node is the leader. Not thread-safe."""
        keyring = self._keyring.get_stored_keyring()
        if keyring is None or not keyring.has_old_keys:
            return
        if self._replicator.status().role != "leader":
            return
        view = self._reader.view("linearizable")
        keyring, row = self._read_keyring(view)
        if keyring.has_old_keys and not self._reencrypt_secrets(view, keyring):
            self._retire_old_keys(keyring, row)

    def _replace_data_key(self) -> None:
        """Rotate to a new data key even during a rotation, whose key the old key may have seen."""
        view = self._reader.view("linearizable")
        if self._keyring.get_from_view(view) is not None:
            keyring, row = self._read_keyring(view)
            wrapped = self._keyring.wrap(keyring.with_new_key())
            self._writer.write(PutKeyring(wrapped, row["revision"]), OPERATOR)

    def _reencrypt_now(self) -> None:
        """Re-encrypt the secrets that use an old key, without waiting for the leader to do so."""
        view = self._reader.view("linearizable")
        keyring = self._keyring.get_from_view(view)
        if keyring is not None and keyring.has_old_keys:
            self._reencrypt_secrets(view, keyring)

    def _reencrypt_secrets(self, view: View, keyring: Keyring) -> bool:
        """Re-encrypt the secrets that use an old key, and return whether there were any.

        A secret that is written concurrently is left unchanged; the next step picks it up.
        """
        outdated = _find_secrets_using_old_keys(view, keyring)
        has_outdated = False
        while batch := list(islice(outdated, _BATCH_SIZE)):
            has_outdated = True
            commands = [_build_reencrypt_command(keyring, name, fields) for name, fields in batch]
            for future in [self._writer.submit(command, OPERATOR) for command in commands]:
                future.result()
        return has_outdated

    def _retire_old_keys(self, keyring: Keyring, row: Fields) -> None:
        """Retire the old data keys once no stored secret uses them.

        This takes two calls. The first call makes the cluster reject secrets that are encrypted
        with an old key. If no such secret arrived in between, the second call removes the old keys
        from the keyring.
        """
        if row.get("data_key") == keyring.active:
            keyring = keyring.without_old_keys()
            log.info(
                "the old data key was removed: every secret is encrypted with %s",
                keyring.active.hex(),
            )
        elif self._replicator.time_ms() - row["modified_ms"] < _IN_FLIGHT_WRITE_MS:
            return
        wrapped = self._keyring.wrap(keyring)
        self._writer.write(CloseKeyring(wrapped, keyring.active, row["revision"]), OPERATOR)

    def _read_keyring(self, view: View) -> tuple[Keyring, Fields]:
        keyring = self._keyring.get_from_view(view)
        row = view.get("keyring", KEYRING_KEY)
        assert keyring is not None and row is not None
        return keyring, unpack(row)


def _decode_secrets(view: View) -> Iterator[tuple[str, Fields]]:
    return ((name, unpack(row)) for name, row in view.items("secrets"))


def _find_secrets_using_old_keys(view: View, keyring: Keyring) -> Iterator[tuple[str, Fields]]:
    for name, fields in _decode_secrets(view):
        if any(read_data_key_id(sealed) != keyring.active for sealed in list_ciphertexts(fields)):
            yield name, fields


def _build_reencrypt_command(keyring: Keyring, name: str, fields: Fields) -> ResealSecret:
    texts = [keyring.seal(name, keyring.open(name, sealed)) for sealed in list_ciphertexts(fields)]
    return ResealSecret(name, texts, fields["revision"])
