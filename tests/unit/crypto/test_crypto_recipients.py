"""Recipients: whoever has the public half can wrap a key, and only the backup key unwraps it."""

from __future__ import annotations

import base64
import secrets

import pytest

from heroctl_core.crypto.keys import BackupKey, KeyUnwrapError
from heroctl_core.crypto.recipients import Recipient

KEY = BackupKey(bytes(range(32)))
RECIPIENT = KEY.recipient
SECRET = bytes(range(32, 64))


def test_the_key_opens_what_was_wrapped_for_its_recipient() -> None:
    """Also after the recipient went through a configuration as text; both have one id."""
    recipient = Recipient.parse(str(RECIPIENT))
    assert recipient == RECIPIENT
    assert recipient.key_id == KEY.key_id
    assert KEY.unwrap(recipient.wrap(SECRET), recipient.algorithm) == SECRET


def test_nobody_else_opens_it() -> None:
    """Neither another key, nor the same key as if it had wrapped it itself, nor a flipped bit."""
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


def test_wrapping_again_gives_the_same_bytes() -> None:
    """So copies of one archive at two destinations stay equal; two secrets share nothing."""
    one, other = RECIPIENT.wrap(SECRET), RECIPIENT.wrap(secrets.token_bytes(32))
    assert one == RECIPIENT.wrap(SECRET)
    assert one[:32] != other[:32]


def test_a_recipient_with_a_typing_error_is_refused() -> None:
    """Backups for a key that nobody has would be garbage: every other letter is found."""
    text = str(RECIPIENT)
    assert len(text) == 60
    for at, letter in enumerate(text):
        wrong = text[:at] + ("A" if letter != "A" else "B") + text[at + 1 :]
        with pytest.raises(ValueError, match="not a valid recipient"):
            Recipient.parse(wrong)
    for wrong in ("", text[:-4], text + "AAAA", base64.b64encode(bytes(range(32))).decode(), "é"):
        with pytest.raises(ValueError, match="heroctl key recipient"):
            Recipient.parse(wrong)


def test_a_public_key_that_hides_nothing_is_refused() -> None:
    """With the point of order one everybody would know the shared secret."""
    weak = Recipient(KEY.key_id, bytes(32))
    with pytest.raises(ValueError):
        Recipient.parse(str(weak))
