"""The backup key: how it is read and made, and the few things that may be done with it.

Its bytes never leave this module: other modules ask it to wrap, unwrap or derive.
"""

from __future__ import annotations

import base64
import hmac
import re
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar, Final, Never

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import (
    InvalidUnwrap,
    aes_key_unwrap,
    aes_key_wrap,
)

from ..base import secret_files
from ..base.files import write_atomic
from ..base.formatting import in_command
from ..base.secret_files import around, secret_in
from ..base.secret_files import credential_path as credential_path
from ..base.text import from_base64
from ..errors import FileFault, NoKey, UsageError
from . import recipients

KEY_BYTES: Final = 32
KEY_ID_BYTES: Final = 8
_ID_LABEL: Final = b"heroctl key id"
_PRIVATE_LABEL: Final = "heroctl recipient v1"
_HEX: Final = re.compile(r"[0-9a-fA-F]{64}")
_HINT: Final = "the file holds one line, as made by: openssl rand -base64 32"


class Unwrap(ValueError):
    """The wrapped bytes do not fit this key: damaged, or wrapped by another key."""


def key_id_of(key: bytes) -> bytes:
    """The first 8 bytes of HMAC-SHA256(key, "heroctl key id"): names a key, says nothing of it."""
    return hmac.digest(key, _ID_LABEL, "sha256")[:KEY_ID_BYTES]


def derive(key: bytes, label: str) -> bytes:
    """32 bytes by HKDF-SHA256 (RFC 5869) without salt; `label` is the info."""
    return HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=None, info=label.encode()).derive(key)


class BackupKey:
    """32 secret bytes that show only their id. Cannot be printed, copied or pickled.

    `source` is where it came from, for messages.
    """

    __slots__ = ("_key", "key_id", "source")

    _key: bytes
    key_id: str
    source: str
    algorithm: ClassVar[str] = "AES-256-KW"

    def __init__(self, key: bytes, *, source: str = "") -> None:
        if len(key) != KEY_BYTES:
            raise ValueError(f"a backup key has {KEY_BYTES} bytes, not {len(key)}")
        object.__setattr__(self, "_key", bytes(key))
        object.__setattr__(self, "key_id", key_id_of(key).hex())
        object.__setattr__(self, "source", source)

    def wrap(self, file_key: bytes) -> bytes:
        """40 bytes: a 32-byte key wrapped by AES-256 key wrap (RFC 3394)."""
        return aes_key_wrap(self._key, file_key)

    @property
    def recipient(self) -> recipients.Recipient:
        """The public half: machines that have only this can wrap for this key."""
        public = recipients.public_of(self.derive(_PRIVATE_LABEL))
        return recipients.Recipient(self.key_id, public)

    def unwrap(self, wrapped: bytes, algorithm: str = algorithm) -> bytes:
        """What wrap() took, or with the recipient's algorithm what that wrapped; raises Unwrap."""
        try:
            if algorithm == recipients.Recipient.algorithm:
                return recipients.unwrap(self.derive(_PRIVATE_LABEL), wrapped)
            return aes_key_unwrap(self._key, wrapped)
        except (InvalidUnwrap, ValueError) as error:
            raise Unwrap("the wrapped key does not fit") from error

    def derive(self, label: str) -> bytes:
        """A key for one purpose; see derive()."""
        return derive(self._key, label)

    def __repr__(self) -> str:
        return f"BackupKey({self.key_id})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, BackupKey) and hmac.compare_digest(self._key, other._key)

    def __hash__(self) -> int:
        return hash(self.key_id)

    def __setattr__(self, name: str, value: object) -> Never:
        raise AttributeError(f"a backup key does not change: {name}")

    def __reduce_ex__(self, protocol: object) -> Never:
        raise TypeError("a backup key is not written down by accident: it cannot be pickled")


def load_key_file(path: Path | str, environ: Mapping[str, str] | None = None) -> BackupKey:
    """The key in a file of `openssl rand -base64 32`, or `-hex 32`; NoKey says what is wrong."""
    try:
        text = secret_files.read_bytes(path, environ)
    except FileFault as error:
        hint = error.hint
        if isinstance(error.__cause__, FileNotFoundError):  # a new key opens no old archive
            hint = (
                "put the cluster's key there; for a new cluster: "
                f"heroctl key generate {in_command(Path(path))}"
            )
        raise NoKey(f"key file {error.message}", hint=hint) from error
    return parse_key(text, str(path))


def parse_key(text: bytes, source: str) -> BackupKey:
    """The key in what a key file or a copy of it says; NoKey names `source`."""
    return BackupKey(_decoded(source, text), source=source)


def generate_key_file(path: Path | str) -> BackupKey:
    """A new random key, in a new file of mode 0600; UsageError for a file that exists, because a
    key is never replaced, FileFault when the disk refuses."""
    key = secrets.token_bytes(KEY_BYTES)
    try:
        write_atomic(path, base64.b64encode(key) + b"\n", mode=0o600, overwrite=False)
    except UsageError as error:
        hint = "a key is never replaced, archives may need it: choose another name"
        raise UsageError(error.message, hint=hint) from error
    return BackupKey(key, source=str(path))


def _decoded(path: str, data: bytes) -> bytes:
    """The bytes behind base64 or hex digits. No message may quote the file."""
    try:
        text = secret_in(data, path, has_any_text=True)
    except FileFault as error:
        raise NoKey(f"key file {error.message}", hint=_HINT) from error
    if _HEX.fullmatch(text):  # as base64 it would be no key
        return bytes.fromhex(text)
    try:
        key = from_base64(text)
    except ValueError as error:
        why = around(text)
        told = "is not base64" if why is None else f"is not base64, it {why}"
        raise NoKey(f"key file {path} {told}", hint=_HINT) from error
    if len(key) != KEY_BYTES:
        raise NoKey(
            f"key file {path} holds {len(key)} bytes, a backup key has {KEY_BYTES}", hint=_HINT
        )
    return key
