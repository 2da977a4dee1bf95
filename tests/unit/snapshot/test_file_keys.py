"""Tests for parsing keys.json."""

from __future__ import annotations

import pytest

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged
from heroctl_core.snapshot.file_keys import FileKeys, parse_key_slots

FILE_KEYS = FileKeys.from_file_key(bytes(32))


def test_malformed_key_id_is_damage() -> None:
    """Otherwise the operator would search for a key that never existed."""
    key = BackupKey(b"k" * 32)
    text = FILE_KEYS.build_keys_json([key]).replace(key.key_id.encode(), b"z" * 16)
    with pytest.raises(Damaged, match="key_id"):
        parse_key_slots(text, "here")


def test_archive_has_at_most_64_keys() -> None:
    keys = [BackupKey(bytes([number]) * 32) for number in range(65)]
    assert len(parse_key_slots(FILE_KEYS.build_keys_json(keys[:64]), "here")) == 64
    with pytest.raises(Damaged, match="at most 64"):
        parse_key_slots(FILE_KEYS.build_keys_json(keys), "here")
