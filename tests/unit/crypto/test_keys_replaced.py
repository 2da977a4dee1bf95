"""A key file that also holds the keys that its key has replaced."""

import base64
import textwrap

import pytest

from heroctl_cli.setup.keys import format_kit, merge_kits
from heroctl_core.config.model import Config
from heroctl_core.crypto.keys import (
    BackupKey,
    combine_keys,
    expand_keys,
    format_key_file,
    list_key_ids,
    parse_key,
)
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import NoKey, WrongKey
from heroctl_core.recovery.source.retired_keys import drop_replaced_keys, list_newer_key_ids

OLDEST, OLD, NEW = (BackupKey(bytes([n]) * 32) for n in range(3))
KIT = combine_keys(NEW, [combine_keys(OLD, [OLDEST])])


def test_kit_holds_every_key_but_only_the_newest_in_plain_text() -> None:
    text = format_kit(KIT, Config())
    assert expand_keys([parse_key(text, "kit")]) == [NEW, OLD, OLDEST]
    assert [line for line in text.splitlines() if not line.startswith(b"#")] == [
        format_key_file(NEW).strip()
    ]
    assert base64.b64encode(bytes([1]) * 32)[:40] not in text


def test_kit_survives_being_quoted_and_wrapped_in_a_mail() -> None:
    lines = format_kit(KIT, Config()).decode().splitlines()
    mail = "\r\n".join(f"> {part}" for line in lines for part in textwrap.wrap(line, 72))
    assert expand_keys([parse_key(mail.encode(), "mail")]) == [NEW, OLD, OLDEST]


def test_earlier_key_of_another_kit_is_refused() -> None:
    foreign = format_key_file(combine_keys(OLD, [OLDEST])).splitlines(keepends=True)[0]
    with pytest.raises(NoKey, match="is damaged or from another kit"):
        parse_key(foreign + format_key_file(NEW), "kit")


def test_kit_opens_what_earlier_keys_sealed_but_not_the_reverse() -> None:
    keyring = Keyring.create()
    assert Keyring.unwrap(keyring.wrap(OLDEST), [KIT]) == keyring
    with pytest.raises(WrongKey):
        Keyring.unwrap(keyring.wrap(KIT), [combine_keys(OLD, [OLDEST])])


def test_kit_that_contains_another_is_the_newer_one() -> None:
    for kits in ([OLD, KIT], [KIT, OLD]):
        assert expand_keys([merge_kits(kits, [OLD.key_id])]) == [NEW, OLD, OLDEST]


def test_newest_backup_orders_unrelated_keys() -> None:
    for kits in ([OLD, NEW], [NEW, OLD]):
        assert expand_keys([merge_kits(kits, [NEW.key_id])]) == [NEW, OLD]


def test_archive_is_as_old_as_its_oldest_key() -> None:
    assert list_newer_key_ids([KIT], [NEW.key_id, OLD.key_id]) == {NEW.key_id}
    assert list_newer_key_ids([KIT], [NEW.key_id]) == set()
    assert list_key_ids(drop_replaced_keys([KIT], [OLD.key_id])) == [NEW.key_id, OLD.key_id]


def test_order_of_separate_key_files_retires_nothing() -> None:
    assert list_newer_key_ids([NEW, OLD], [OLD.key_id]) == set()
    assert drop_replaced_keys([NEW, OLD], [NEW.key_id]) == [NEW, OLD]
