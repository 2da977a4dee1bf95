"""The rules of secrets and of the keyring that seals them: both are cipher text here."""

from __future__ import annotations

from typing import Any, Final

from ..base.codec import pack, unpack
from . import versions
from .rows import Refused, Rows, check_name, checked_bytes, checked_labels

KEYRING_KEY: Final = "keyring"  # the one row of the table of that name
_KEY_ID: Final = slice(1, 9)  # its place in a sealed value, see crypto/sealed.py


def data_key_of(sealed: bytes) -> bytes:
    """The id of the data key that sealed a value."""
    return sealed[_KEY_ID]


def sealed_texts(row: dict[str, Any]) -> list[bytes]:
    """The cipher texts in a row: of its value, then of its former ones."""
    return [row["sealed"], *(unpack(old)["sealed"] for old in row.get(versions.HISTORY, []))]


def put_secret(rows: Rows, body: list[Any]) -> None:
    """Writes a secret: [name, sealed, metadata, expect]."""
    name, sealed, metadata, expect = body
    check_name("secret", name)
    _check_sealed(rows, name, sealed)
    fields = {"metadata": checked_labels("metadata", metadata), "sealed": sealed}
    versions.put(rows, "secrets", name, fields, expect)


def reseal_secret(rows: Rows, body: list[Any]) -> None:
    """Takes other cipher texts for the same values: [name, [that of the secret, those of its former
    versions], expect]. Its revision stays, and watchers hear nothing."""
    name, texts, expect = body
    check_name("secret", name)
    row = rows.existing("secrets", name, expect)
    history = row.get(versions.HISTORY, [])
    if type(texts) is not list or len(texts) != 1 + len(history):
        raise Refused("conflict", f"secret {name} has {1 + len(history)} versions")
    for sealed in texts:
        _check_sealed(rows, name, sealed)
    row["sealed"] = texts[0]
    if history:
        former = zip(history, texts[1:], strict=True)
        row[versions.HISTORY] = [pack({**unpack(old), "sealed": new}) for old, new in former]
    rows.put("secrets", name, versions.packed(row))


def _check_sealed(rows: Rows, name: str, sealed: object) -> None:
    """Refuses what is sealed by a data key that is about to leave the keyring: nobody could open it
    afterwards."""
    sealed = checked_bytes("sealed value", sealed)
    keyring = rows.tables["keyring"].get(KEYRING_KEY)
    data_key = None if keyring is None else unpack(keyring).get("data_key")
    if data_key is not None and data_key != data_key_of(sealed):
        raise Refused("conflict", f"secret {name} was sealed by a data key that is replaced")


def put_keyring(rows: Rows, body: list[Any]) -> None:
    """Writes the wrapped keyring, whose data keys may all seal: [wrapped, expect]."""
    wrapped, expect = body
    _put_keyring(rows, {"wrapped": checked_bytes("wrapped keyring", wrapped)}, expect)


def close_keyring(rows: Rows, body: list[Any]) -> None:
    """Writes the wrapped keyring with the one data key that may seal from now on:
    [wrapped, data key id, expect]."""
    wrapped, data_key, expect = body
    fields = {
        "data_key": checked_bytes("data key id", data_key),
        "wrapped": checked_bytes("wrapped keyring", wrapped),
    }
    _put_keyring(rows, fields, expect)


def _put_keyring(rows: Rows, fields: dict[str, Any], expect: object) -> None:
    rows.put(
        "keyring", KEYRING_KEY, rows.stamped(rows.current("keyring", KEYRING_KEY, expect), fields)
    )
