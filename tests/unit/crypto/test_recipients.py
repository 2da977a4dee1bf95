"""Recipients: the public key wraps a file key, and only the backup key unwraps it."""

from __future__ import annotations

import base64
import secrets

import pytest

from heroctl_core.crypto.keys import BackupKey, KeyUnwrapError
from heroctl_core.crypto.recipients import Recipient

KEY = BackupKey(bytes(range(32)))
RECIPIENT = KEY.recipient
SECRET = bytes(range(32, 64))


def test_backup_key_unwraps_what_its_recipient_wrapped() -> None:
    recipient = Recipient.parse(str(RECIPIENT))
    assert recipient == RECIPIENT
    assert recipient.key_id == KEY.key_id
    assert KEY.unwrap(recipient.wrap(SECRET), recipient.algorithm) == SECRET


def test_wrong_key_algorithm_or_flipped_bit_fails_to_unwrap() -> None:
    wrapped = RECIPIENT.wrap(SECRET)
    with pytest.raises(KeyUnwrapError):
        BackupKey(bytes(32)).unwrap(wrapped, RECIPIENT.algorithm)
    with pytest.raises(KeyUnwrapError):
        KEY.unwrap(wrapped)
    for bit in range(len(wrapped) * 8):
        changed = bytearray(wrapped)
        changed[bit // 8] ^= 1 << bit % 8
        with pytest.raises(KeyUnwrapError):
            KEY.unwrap(bytes(changed), RECIPIENT.algorithm)


def test_wrapping_is_deterministic_per_secret() -> None:
    """Copies of one archive at different destinations must stay identical."""
    one = RECIPIENT.wrap(SECRET)
    other = RECIPIENT.wrap(secrets.token_bytes(32))
    assert one == RECIPIENT.wrap(SECRET)
    assert one[:32] != other[:32]


def test_mistyped_recipient_is_rejected() -> None:
    """Backups for a key that does not exist would be unrecoverable."""
    text = str(RECIPIENT)
    assert len(text) == 60
    for at, letter in enumerate(text):
        wrong = text[:at] + ("A" if letter != "A" else "B") + text[at + 1 :]
        with pytest.raises(ValueError, match="not a valid recipient"):
            Recipient.parse(wrong)
    for wrong in ("", text[:-4], text + "AAAA", base64.b64encode(bytes(range(32))).decode(), "é"):
        with pytest.raises(ValueError, match="heroctl key recipient"):
            Recipient.parse(wrong)


def test_recipient_with_a_short_key_id_is_rejected_despite_its_checksum() -> None:
    text = str(Recipient(KEY.key_id[:-2], RECIPIENT.public))
    with pytest.raises(ValueError, match="not a valid recipient"):
        Recipient.parse(text)


def test_low_order_public_key_is_rejected() -> None:
    """With such a point, anyone could compute the shared secret."""
    weak = Recipient(KEY.key_id, bytes(32))
    with pytest.raises(ValueError):
        Recipient.parse(str(weak))
