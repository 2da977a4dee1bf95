"""Sealed values and the keyring: round trips, and the error for each kind of failure."""

from __future__ import annotations

import hmac
import pickle

import pytest

from heroctl_core.base.codec import pack, unpack
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring, read_wrapping_key_id
from heroctl_core.errors import Damaged, NoKey, WrongKey

KEY = BackupKey(bytes(range(32)), source="a.key")
OTHER = BackupKey(bytes(32), source="b.key")


def flip_each_byte(data: bytes) -> list[bytes]:
    """Return one copy of `data` per byte, with a bit of that byte flipped."""
    return [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]


@pytest.mark.parametrize("value", [b"", b"x", b"\0" * 100_000])
def test_sealed_value_round_trips_with_a_fresh_ciphertext(value: bytes) -> None:
    keyring = Keyring.create()
    sealed = keyring.seal("db-password", value)
    assert keyring.open("db-password", sealed) == value
    assert keyring.seal("db-password", value) != sealed


def test_sealed_value_is_bound_to_its_name() -> None:
    """A writer must not be able to move a value to a name that it may read."""
    keyring = Keyring.create()
    sealed = keyring.seal("db-password", b"secret")
    for name in ("mine", "db-passwor", "db-passwordx", ""):
        with pytest.raises(Damaged, match="tag mismatch"):
            keyring.open(name, sealed)


def test_modified_or_truncated_value_is_rejected() -> None:
    """A changed key id raises WrongKey, and any other change raises Damaged."""
    keyring = Keyring.create()
    sealed = keyring.seal("a", b"secret")
    for at, changed in enumerate(flip_each_byte(sealed)):
        with pytest.raises(WrongKey if 1 <= at < 9 else Damaged):
            keyring.open("a", changed)
    for end in range(len(sealed)):
        with pytest.raises(Damaged):
            keyring.open("a", sealed[:end])


def test_value_from_another_keyring_names_the_missing_key() -> None:
    one = Keyring.create()
    two = Keyring.create()
    with pytest.raises(WrongKey, match=one.active.hex()):
        two.open("a", one.seal("a", b"secret"))


def with_another_key(old: Keyring) -> Keyring:
    """Return the keyring with an additional, active data key."""
    new = Keyring.create()
    version, keyring_id, _, items = unpack(old.export())
    return Keyring.load(pack([version, keyring_id, new.active, [*items, *unpack(new.export())[3]]]))


def test_keyring_opens_with_any_key_and_seals_with_the_active_one() -> None:
    before = Keyring.create()
    old = before.seal("a", b"old")
    after = with_another_key(before)
    assert after.open("a", old) == b"old"
    assert after.keyring_id == before.keyring_id
    with pytest.raises(WrongKey):
        before.open("a", after.seal("a", b"new"))


def test_exported_keyring_round_trips() -> None:
    keyring = with_another_key(Keyring.create())
    assert Keyring.load(keyring.export()) == keyring


def test_wrapped_keyring_is_unwrapped_by_the_matching_key() -> None:
    keyring = Keyring.create()
    wrapped = keyring.wrap(KEY)
    assert Keyring.unwrap(wrapped, [OTHER, KEY]) == keyring
    assert read_wrapping_key_id(wrapped) == KEY.key_id
    assert keyring.wrap(KEY) != wrapped


def test_wrong_key_missing_key_and_damage_raise_distinct_errors() -> None:
    wrapped = Keyring.create().wrap(KEY)
    with pytest.raises(WrongKey, match=rf"{KEY.key_id}.*{OTHER.key_id} \(b\.key\)") as wrong:
        Keyring.unwrap(wrapped, [OTHER])
    with pytest.raises(NoKey, match=KEY.key_id) as missing:
        Keyring.unwrap(wrapped, [])
    for caught in (wrong, missing):  # A newly generated key would not help.
        assert "also provide that key" in str(caught.value.hint)
    for at, changed in enumerate(flip_each_byte(wrapped)):
        with pytest.raises(WrongKey if 1 <= at < 9 else Damaged):
            Keyring.unwrap(changed, [KEY])
    for end in range(len(wrapped)):
        with pytest.raises(Damaged):
            Keyring.unwrap(wrapped[:end], [KEY])


@pytest.mark.parametrize(
    "edit",
    [
        lambda tree: [2, *tree[1:]],
        lambda tree: tree[:3],
        lambda tree: [tree[0], b"short", *tree[2:]],
        lambda tree: [tree[0], None, *tree[2:]],
        lambda tree: [*tree[:2], b"another!", tree[3]],
        lambda tree: [*tree[:2], [], tree[3]],
        lambda tree: [*tree[:3], []],
        lambda tree: [*tree[:3], tree[3] * 2],
        lambda tree: [*tree[:3], [[tree[3][0][0], b"x" * 31]]],
        lambda tree: [*tree[:3], [[tree[3][0][0], b"x" * 32]]],
        lambda tree: [*tree[:3], [[tree[3][0][0], None]]],
        lambda tree: [*tree[:3], 7],
        lambda tree: {},
        lambda tree: None,
    ],
)
def test_malformed_keyring_is_damaged(edit: object) -> None:
    tree = unpack(Keyring.create().export())
    with pytest.raises(Damaged):
        Keyring.load(pack(edit(tree)))  # type: ignore[operator]


def test_short_data_key_is_damaged_although_its_id_matches() -> None:
    """AES would silently accept it as a 128-bit key."""
    key = bytes(16)
    key_id = hmac.digest(key, b"heroctl data key id", "sha256")[:8]
    with pytest.raises(Damaged):
        Keyring.load(pack([1, bytes(16), key_id, [[key_id, key]]]))


def test_invalid_msgpack_keyring_is_damaged() -> None:
    for data in (b"", b"\xc1", b"\x94"):
        with pytest.raises(Damaged):
            Keyring.load(data)


def test_keyring_is_redacted_in_repr_and_cannot_be_pickled() -> None:
    keyring = Keyring.create()
    key = unpack(keyring.export())[3][0][1]
    assert key.hex() not in repr(keyring)
    assert repr(key) not in repr(keyring)
    with pytest.raises(TypeError):
        pickle.dumps(keyring)
