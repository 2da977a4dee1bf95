"""Recognize bytes that this process has seen before, several times faster than SHA-256 does."""

from __future__ import annotations

import hmac
import secrets
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

_CIPHER: Final = Cipher(algorithms.AES(secrets.token_bytes(32)), modes.GCM(bytes(12)))


class ContentTag:
    """The GMAC of a stream under a random key of this process.

    The nonce is fixed, so whoever saw two tags could construct different streams with equal tags.
    A tag therefore never leaves this object, and can only be compared.
    """

    def __init__(self) -> None:
        self._mac = _CIPHER.encryptor()
        self._tag = b""

    def update(self, chunk: bytes | memoryview) -> None:
        self._mac.authenticate_additional_data(chunk)

    def finish(self) -> None:
        """End the stream. Any thread may then call `matches`."""
        self._mac.finalize()
        self._tag = self._mac.tag

    def matches(self, other: ContentTag) -> bool:
        """Check whether both streams have ended and had the same bytes."""
        return bool(self._tag) and hmac.compare_digest(self._tag, other._tag)
