"""Public-key wrapping with X25519, for machines that do not hold the backup key.

The format is specified in docs/internals/archive-format.md, "Keys". It follows age's X25519
recipients (age-encryption.org/v1): an ephemeral key, and HKDF over the shared secret with both
public keys as the salt. It differs in two ways. First, it uses AES key wrap, as a backup key does.
Second, the ephemeral key is derived from the wrapped secret (Encrypt-with-Hash: Bellare, Boldyreva,
O'Neill, CRYPTO 2007), which is safe because that secret is a random key. Wrapping is therefore
deterministic, and copies at several destinations stay identical when each is rewrapped.
"""

from __future__ import annotations

import base64
import hashlib
from typing import ClassVar, Final, Self

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap, aes_key_wrap

from ..base.deferred import dataclass
from ..base.text import from_base64

PUBLIC_BYTES: Final = 32
_ID_BYTES: Final = 8
_CHECKSUM_BYTES: Final = 5  # With five, the base64 text has 60 characters and no padding.
_EPHEMERAL_LABEL: Final = b"heroctl recipient v1 ephemeral"
_WRAP_LABEL: Final = b"heroctl recipient v1 wrap"


@dataclass(frozen=True, slots=True)
class Recipient:
    """The public half of a backup key, which can encrypt but not decrypt.

    Only the matching backup key can decrypt the result. `key_id` is the id of that backup key.
    """

    key_id: str
    public: bytes
    algorithm: ClassVar[str] = "X25519-HKDF-SHA256-AES-256-KW"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a public key from the text form that `str()` produces, or raise ValueError.

        The text includes a checksum, which catches typos.
        """
        try:
            data = from_base64(text)
        except ValueError:
            data = b""
        body = data[:-_CHECKSUM_BYTES]
        checksum = data[-_CHECKSUM_BYTES:]
        if len(body) != PUBLIC_BYTES + _ID_BYTES or checksum != _compute_checksum(body):
            # The text is not quoted, because the usual mistake is to paste the private key.
            raise ValueError("not a valid recipient; allowed: the output of heroctl key recipient")
        recipient = cls(body[PUBLIC_BYTES:].hex(), body[:PUBLIC_BYTES])
        # This raises ValueError for a point that would leak the key.
        recipient.wrap(bytes(PUBLIC_BYTES))
        return recipient

    def wrap(self, secret: bytes) -> bytes:
        """Wrap a random 32-byte key into 72 bytes: the ephemeral public key, then the AES wrap."""
        ephemeral = X25519PrivateKey.from_private_bytes(
            _derive_key_with_hkdf(secret, self.public, _EPHEMERAL_LABEL)
        )
        shared = ephemeral.exchange(X25519PublicKey.from_public_bytes(self.public))
        share = ephemeral.public_key().public_bytes_raw()
        return share + aes_key_wrap(
            _derive_key_with_hkdf(shared, share + self.public, _WRAP_LABEL), secret
        )

    def __str__(self) -> str:
        body = self.public + bytes.fromhex(self.key_id)
        return base64.b64encode(body + _compute_checksum(body)).decode()


def derive_public_key(private: bytes) -> bytes:
    """Return the X25519 public key of a 32-byte private key."""
    return X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()


def unwrap(private: bytes, wrapped: bytes) -> bytes:
    """Decrypt the output of `Recipient.wrap`, or raise ValueError or InvalidUnwrap."""
    share = wrapped[:PUBLIC_BYTES]
    public = derive_public_key(private)
    shared = X25519PrivateKey.from_private_bytes(private).exchange(
        X25519PublicKey.from_public_bytes(share)
    )
    return aes_key_unwrap(
        _derive_key_with_hkdf(shared, share + public, _WRAP_LABEL), wrapped[PUBLIC_BYTES:]
    )


def _derive_key_with_hkdf(secret: bytes, salt: bytes, info: bytes) -> bytes:
    return HKDF(algorithm=SHA256(), length=32, salt=salt, info=info).derive(secret)


def _compute_checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]
