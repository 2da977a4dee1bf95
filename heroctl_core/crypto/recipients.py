"""Sealing for somebody whose key is elsewhere: X25519, as docs/archive-format.md, "Keys", says.

The idea is that of age's X25519 recipients (age-encryption.org/v1): an ephemeral key, HKDF over the
shared secret with both public keys as salt. Two things differ. The wrap is AES key wrap, as for a
backup key. And the ephemeral key is derived from what is wrapped (Encrypt-with-Hash: Bellare,
Boldyreva, O'Neill, CRYPTO 2007; safe because that is a random key): wrapping again gives the same
bytes, so copies at several destinations stay equal when each is rewrapped.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from typing import ClassVar, Final, Self

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap, aes_key_wrap

from ..base.text import from_base64

PUBLIC_BYTES: Final = 32
_ID_BYTES: Final = 8
_CHECK_BYTES: Final = 5  # with five the text has 60 characters and no filling
_EPHEMERAL: Final = b"heroctl recipient v1 ephemeral"
_WRAP: Final = b"heroctl recipient v1 wrap"


@dataclass(frozen=True, slots=True)
class Recipient:
    """The public half of a backup key: wraps what only that key unwraps.

    `key_id` is that of the backup key, so that one key has one name everywhere.
    """

    key_id: str
    public: bytes
    algorithm: ClassVar[str] = "X25519-HKDF-SHA256-AES-256-KW"

    @classmethod
    def parse(cls, text: str) -> Self:
        """The recipient of a text that str() gave; ValueError for any other, also by one letter."""
        try:
            data = from_base64(text)
        except ValueError:
            data = b""
        body, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
        if len(body) != PUBLIC_BYTES + _ID_BYTES or check != _check(body):
            # The text is not quoted, because the usual mistake is to paste the private key.
            raise ValueError("the text is no recipient; allowed: what heroctl key recipient prints")
        found = cls(body[PUBLIC_BYTES:].hex(), body[:PUBLIC_BYTES])
        found.wrap(bytes(PUBLIC_BYTES))  # ValueError for a point that would give the key away
        return found

    def wrap(self, secret: bytes) -> bytes:
        """72 bytes for a random 32-byte key: the ephemeral public key, then AES-256 key wrap."""
        ephemeral = X25519PrivateKey.from_private_bytes(_hkdf(secret, self.public, _EPHEMERAL))
        shared = ephemeral.exchange(X25519PublicKey.from_public_bytes(self.public))
        share = ephemeral.public_key().public_bytes_raw()
        return share + aes_key_wrap(_hkdf(shared, share + self.public, _WRAP), secret)

    def __str__(self) -> str:
        body = self.public + bytes.fromhex(self.key_id)
        return base64.b64encode(body + _check(body)).decode()


def public_of(private: bytes) -> bytes:
    """The public half of 32 secret bytes."""
    return X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()


def unwrap(private: bytes, wrapped: bytes) -> bytes:
    """What Recipient.wrap() took; ValueError or InvalidUnwrap for anything else."""
    share, public = wrapped[:PUBLIC_BYTES], public_of(private)
    shared = X25519PrivateKey.from_private_bytes(private).exchange(
        X25519PublicKey.from_public_bytes(share)
    )
    return aes_key_unwrap(_hkdf(shared, share + public, _WRAP), wrapped[PUBLIC_BYTES:])


def _hkdf(secret: bytes, salt: bytes, info: bytes) -> bytes:
    return HKDF(algorithm=SHA256(), length=32, salt=salt, info=info).derive(secret)


def _check(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECK_BYTES]
