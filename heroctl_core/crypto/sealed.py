"""The keyring that seals (encrypts and authenticates) the values of secrets.

Secrets are sealed before they are proposed, so the Raft log, Raft snapshots and network frames
contain only ciphertext. The data keys are only ever transferred wrapped by the backup key or inside
an encrypted archive.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import field
from types import MappingProxyType
from typing import Final, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ..base.codec import pack, unpack
from ..base.deferred import dataclass
from ..errors import Damaged, NoKey, WrongKey
from .keys import KEY_BYTES, KEY_ID_BYTES, BackupKey, expand_keys

KEYRING_ID_BYTES: Final = 16
DATA_KEYS_MAX: Final = 1000

_FORMAT: Final = b"\x01"
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_SECRET_LABEL: Final = b"heroctl secret v1"
_WRAP_LABEL: Final = "heroctl keyring v1"
_DATA_ID_LABEL: Final = b"heroctl data key id"
_MISSING_KEY_HINT: Final = (
    "also provide that key, with backup.encryption_key_file or --key-file FILE"
)


@dataclass(frozen=True, slots=True)
class Keyring:
    """A cluster's data keys. The active key encrypts, and all keys can decrypt.

    `repr()` never shows the keys.
    """

    keyring_id: bytes
    active: bytes
    _keys: Mapping[bytes, bytes] = field(repr=False)
    # Creating a cipher takes longer than decrypting one secret, and a backup decrypts all secrets.
    _ciphers: dict[bytes, AESGCM] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    @classmethod
    def create(cls) -> Self:
        """Create a keyring with a random id and one random data key."""
        key = secrets.token_bytes(KEY_BYTES)
        key_id = _compute_data_key_id(key)
        return cls(secrets.token_bytes(KEYRING_ID_BYTES), key_id, MappingProxyType({key_id: key}))

    def with_new_key(self) -> Self:
        """Return a copy of the keyring with a new random data key as the active key."""
        key = secrets.token_bytes(KEY_BYTES)
        key_id = _compute_data_key_id(key)
        return type(self)(self.keyring_id, key_id, MappingProxyType({**self._keys, key_id: key}))

    def without_old_keys(self) -> Self:
        """Return a copy of the keyring that contains only the active key."""
        return type(self)(
            self.keyring_id, self.active, MappingProxyType({self.active: self._keys[self.active]})
        )

    @property
    def has_old_keys(self) -> bool:
        """Whether the keyring contains retired keys, which are used only to decrypt."""
        return len(self._keys) > 1

    def seal(self, name: str, value: bytes) -> bytes:
        """Encrypt a secret's value, bound to its name.

        The result is the format byte, the data key id, the nonce and the AES-GCM ciphertext.
        """
        nonce = secrets.token_bytes(_NONCE_BYTES)
        cipher = self._get_cipher(self.active, self._keys[self.active])
        ciphertext = cipher.encrypt(nonce, value, _build_associated_data(name, self.active))
        return _FORMAT + self.active + nonce + ciphertext

    def open(self, name: str, sealed: bytes) -> bytes:
        """Decrypt the sealed value of the secret called `name`.

        Raises:
            WrongKey: The data key is not in this keyring.
            Damaged: The bytes were modified or belong to another secret.
        """
        key_id, nonce, ciphertext = _split_encrypted_value(sealed, f"secret {name}")
        if key_id not in self._keys:
            raise WrongKey(
                f"secret {name} is sealed by data key {key_id.hex()}, which is not in the keyring"
            )
        try:
            cipher = self._get_cipher(key_id, self._keys[key_id])
            return cipher.decrypt(nonce, ciphertext, _build_associated_data(name, key_id))
        except InvalidTag as error:
            raise Damaged(f"secret {name}: tag mismatch") from error

    def _get_cipher(self, key_id: bytes, key: bytes) -> AESGCM:
        """Return the cached cipher of a data key. Thread-safe."""
        cipher = self._ciphers.get(key_id)
        if cipher is None:
            cipher = self._ciphers[key_id] = AESGCM(key)
        return cipher

    def export(self) -> bytes:
        """Serialize all keys as plaintext, for use only in an encrypted archive or by `wrap`."""
        return pack([1, self.keyring_id, self.active, [list(item) for item in self._keys.items()]])

    @classmethod
    def load(cls, data: bytes) -> Self:
        """Deserialize the output of `export`, or raise Damaged."""
        try:
            version, keyring_id, active, items = unpack(data)
            keys = dict(items)
        except (ValueError, TypeError) as error:
            raise Damaged("the keyring cannot be read") from error
        if not _is_valid_keyring(version, keyring_id, active, keys, len(items)):
            raise Damaged("the keyring cannot be read")
        return cls(keyring_id, active, MappingProxyType(keys))

    def wrap(self, key: BackupKey) -> bytes:
        """Encrypt the keyring with a backup key.

        The result is the format byte, the key id, the nonce and the AES-GCM ciphertext of
        `export()`.
        """
        return encrypt_with_key(self.export(), key, _WRAP_LABEL, b"")

    @classmethod
    def unwrap(cls, data: bytes, keys: Sequence[BackupKey]) -> Self:
        """Decrypt the output of `wrap` with whichever of `keys` wrapped it.

        Raises:
            NoKey: `keys` is empty.
            WrongKey: None of the keys wrapped it. The message lists the required and the given ids.
            Damaged: The bytes were modified.
        """
        wrapped_by, nonce, ciphertext = _split_encrypted_value(data, "wrapped keyring")
        key = _find_key(keys, wrapped_by, f"the keyring is wrapped by key {wrapped_by.hex()}")
        try:
            cipher = AESGCM(key.derive(_WRAP_LABEL))
            plaintext = cipher.decrypt(nonce, ciphertext, _FORMAT + wrapped_by)
        except InvalidTag as error:
            raise Damaged("wrapped keyring: tag mismatch") from error
        return cls.load(plaintext)


def encrypt_with_key(plaintext: bytes, key: BackupKey, label: str, context: bytes) -> bytes:
    """Encrypt with the subkey `label` of `key`, bound to `context`, in the format of `wrap`."""
    header = _FORMAT + bytes.fromhex(key.key_id)
    nonce = secrets.token_bytes(_NONCE_BYTES)
    return header + nonce + AESGCM(key.derive(label)).encrypt(nonce, plaintext, header + context)


def decrypt_with_key(
    data: bytes, keys: Sequence[BackupKey], label: str, context: bytes, description: str
) -> bytes:
    """Decrypt the output of `encrypt_with_key`. Errors refer to it as `description`.

    Raises:
        NoKey: `keys` is empty.
        WrongKey: None of the keys encrypted it.
        Damaged: The bytes were modified, or the context differs.
    """
    key_id, nonce, ciphertext = _split_encrypted_value(data, description)
    key = _find_key(keys, key_id, f"{description} is sealed by key {key_id.hex()}")
    try:
        return AESGCM(key.derive(label)).decrypt(nonce, ciphertext, _FORMAT + key_id + context)
    except InvalidTag as error:
        raise Damaged(f"{description} belongs to another cluster, or is damaged") from error


def _find_key(keys: Sequence[BackupKey], key_id: bytes, needs: str) -> BackupKey:
    """Return the key with this id, or raise an error whose message starts with `needs`."""
    if not keys:
        raise NoKey(f"{needs}, and no key was given", hint=_MISSING_KEY_HINT)
    for key in expand_keys(keys):
        if key.key_id == key_id.hex():
            return key
    raise WrongKey(
        f"{needs}, the given key files have {format_key_ids(keys)}", hint=_MISSING_KEY_HINT
    )


def format_key_ids(keys: Sequence[BackupKey]) -> str:
    """Format key ids and the files that they came from, for use in a message."""
    held = expand_keys(keys)
    return ", ".join(f"{key.key_id} ({key.source})" if key.source else key.key_id for key in held)


def read_wrapping_key_id(data: bytes) -> str:
    """Return the id of the backup key that wrapped a keyring, without decrypting it."""
    return _split_encrypted_value(data, "wrapped keyring")[0].hex()


def _compute_data_key_id(key: bytes) -> bytes:
    return hmac.digest(key, _DATA_ID_LABEL, "sha256")[:KEY_ID_BYTES]


def _build_associated_data(name: str, key_id: bytes) -> bytes:
    # The id has a fixed length, so the concatenation is unambiguous.
    return _SECRET_LABEL + name.encode() + key_id


def _split_encrypted_value(data: bytes, description: str) -> tuple[bytes, bytes, bytes]:
    start = len(_FORMAT) + KEY_ID_BYTES
    if len(data) < start + _NONCE_BYTES + _TAG_BYTES or data[:1] != _FORMAT:
        raise Damaged(f"{description}: the {len(data)} bytes are not in encryption format 1")
    return data[1:start], data[start : start + _NONCE_BYTES], data[start + _NONCE_BYTES :]


def _is_valid_keyring(
    version: object,
    keyring_id: object,
    active_key_id: object,
    keys: dict[bytes, bytes],
    item_count: int,
) -> bool:
    return (
        version == 1
        and isinstance(keyring_id, bytes)
        and len(keyring_id) == KEYRING_ID_BYTES
        and isinstance(active_key_id, bytes)
        and active_key_id in keys
        and len(keys) == item_count <= DATA_KEYS_MAX
        and all(
            isinstance(key, bytes) and len(key) == KEY_BYTES and _compute_data_key_id(key) == key_id
            for key_id, key in keys.items()
        )
    )
