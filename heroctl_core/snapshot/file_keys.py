"""The per-archive file key, its derived keys, and the keys.json member that wraps it."""

from __future__ import annotations

import base64
import binascii
import hmac
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from ..crypto.keys import BackupKey, KeyUnwrapError, derive_subkey, expand_keys
from ..crypto.recipients import Recipient
from ..crypto.sealed import format_key_ids
from ..errors import Damaged, NoKey, UnsupportedVersion, WrongKey
from .manifest import Encryption
from .strict_json import dump_json, load_json, read_list, read_text

FILE_KEY_BYTES: Final = 32
KeyWrapper: TypeAlias = BackupKey | Recipient
_WRAPPED_BYTES: Final = {BackupKey.algorithm: 40, Recipient.algorithm: 72}
_SLOTS_MAX: Final = 64
_HEX_16: Final = re.compile(r"[0-9a-f]{16}")


@dataclass(frozen=True, slots=True)
class FileKeys:
    """The random key of one archive (the file key) and the subkeys derived from it.

    These keys decrypt only that archive, whichever backup keys protect the file key. `commit` is a
    public value that identifies the file key; the manifest stores it as `key_check`.
    """

    file_key: bytes = field(repr=False)
    data: bytes = field(repr=False)
    mac: bytes = field(repr=False)
    commit: bytes

    @classmethod
    def from_file_key(cls, file_key: bytes) -> FileKeys:
        """Derive the data, MAC and commitment keys from a random file key."""
        label = "heroctl archive v1 {}".format
        return cls(
            file_key, *(derive_subkey(file_key, label(use)) for use in ("data", "mac", "commit"))
        )

    @property
    def encryption(self) -> Encryption:
        """The manifest's encryption entry for these keys."""
        return Encryption(self.commit.hex())

    def seal(self, sums: bytes) -> bytes:
        """Return the archive's MAC: the hex HMAC-SHA256 of the checksum list, and a newline."""
        return hmac.digest(self.mac, sums, "sha256").hex().encode() + b"\n"

    def build_keys_json(self, wrappers: Sequence[KeyWrapper]) -> bytes:
        """Return keys.json, which holds the archive's key encrypted for each key in `wrappers`."""
        return dump_json({"keys": self.build_key_slots(wrappers)})

    def build_key_slots(self, wrappers: Sequence[KeyWrapper]) -> list[dict[str, str]]:
        """Return the archive's key, encrypted once per distinct key in `wrappers`, for JSON."""
        unique: dict[str, KeyWrapper] = {}
        for wrapper in wrappers:
            unique.setdefault(
                wrapper.key_id, wrapper
            )  # A node may list its own key as a recipient.
        return [_build_key_slot(self.file_key, wrapper) for wrapper in unique.values()]

    def __repr__(self) -> str:
        return "FileKeys()"


@dataclass(frozen=True, slots=True)
class KeySlot:
    """The file key wrapped for one backup key."""

    algorithm: str
    key_id: str
    wrapped: bytes


def _build_key_slot(file_key: bytes, wrapper: KeyWrapper) -> dict[str, str]:
    return {
        "algorithm": wrapper.algorithm,
        "key_id": wrapper.key_id,
        "wrapped": base64.b64encode(wrapper.wrap(file_key)).decode(),
    }


def parse_key_slots(data: bytes, location: str) -> tuple[KeySlot, ...]:
    """Parse the key slots in keys.json.

    Raises Damaged, or UnsupportedVersion for a wrapping algorithm from a later release.
    """
    try:
        return read_key_slots(load_json(data), location)
    except ValueError as error:
        raise Damaged(f"{location}: {error}") from error


def read_key_slots(tree: dict[str, Any], location: str) -> tuple[KeySlot, ...]:
    """Return the key slots in the JSON field `keys`, or raise ValueError if they are invalid."""
    slots = tuple(_parse_key_slot(item, location) for item in read_list(tree, "keys", _SLOTS_MAX))
    if not slots:
        raise ValueError("cannot decrypt the file: the list of keys is empty")
    if len({slot.key_id for slot in slots}) < len(slots):
        raise ValueError("key ids must be unique, but a key is listed twice")
    return slots


def open_file_key(slots: Sequence[KeySlot], keys: Sequence[BackupKey], location: str) -> FileKeys:
    """Decrypt an archive's file key with the first of `keys` that it was encrypted for.

    Raises NoKey if `keys` is empty, and WrongKey if no key matches. Verify the archive's checksums
    first, or a damaged archive could be reported as a wrong key.
    """
    required_ids = ", ".join(slot.key_id for slot in slots)
    if not keys:
        raise NoKey(
            f"{location} is encrypted for key {required_ids}, and no key was given",
            hint="pass the whole recovery kit of the cluster that created it, or its newer kit: "
            "--key-file KIT",
        )
    matches = [
        (slot, key) for slot in slots for key in expand_keys(keys) if slot.key_id == key.key_id
    ]
    if not matches:
        raise WrongKey(
            f"{location} needs key {required_ids}, the given key files have {format_key_ids(keys)}",
            hint="pass the whole recovery kit of the cluster that created it, or its newer kit: "
            "--key-file KIT",
        )
    slot, key = matches[0]
    try:
        return FileKeys.from_file_key(key.unwrap(slot.wrapped, slot.algorithm))
    except KeyUnwrapError as error:
        raise Damaged(f"{location}: keys.json: wrapped key damaged") from error


def _parse_key_slot(item: Any, location: str) -> KeySlot:
    if not isinstance(item, dict):
        raise ValueError("a key entry is not a JSON object")
    algorithm = read_text(item, "algorithm")
    if algorithm not in _WRAPPED_BYTES:
        raise UnsupportedVersion(
            f"{location}: the file key is wrapped by {algorithm}, but this heroctl supports only "
            + " and ".join(_WRAPPED_BYTES),
            hint="install the heroctl release that created it, or a newer one",
        )
    key_id = read_text(item, "key_id")
    if _HEX_16.fullmatch(key_id) is None:
        raise ValueError("key_id is not 16 hex digits")
    try:
        wrapped = base64.b64decode(read_text(item, "wrapped"), validate=True)
    except binascii.Error as error:
        raise ValueError("the encrypted key in the field wrapped is not base64") from error
    if len(wrapped) != _WRAPPED_BYTES[algorithm]:
        raise ValueError(
            f"the field wrapped has {len(wrapped)} bytes, not {_WRAPPED_BYTES[algorithm]}"
        )
    return KeySlot(algorithm, key_id, wrapped)
