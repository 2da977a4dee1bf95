"""Apply commands to secrets and the keyring. The state machine sees both only as ciphertext."""

from __future__ import annotations

from typing import Any, Final

from ..base.codec import pack, unpack
from . import versions
from .rows import RuleViolation, StateRows, check_name, require_bytes, require_labels

KEYRING_KEY: Final = "keyring"  # the key of the only row in the keyring table
_KEY_ID: Final = slice(1, 9)  # the position of the key id in a sealed value: see crypto/sealed.py


def read_data_key_id(sealed: bytes) -> bytes:
    return sealed[_KEY_ID]


def list_ciphertexts(row: dict[str, Any]) -> list[bytes]:
    """Return the ciphertexts of a secret's current value and then of its earlier versions."""
    return [row["sealed"], *(unpack(old)["sealed"] for old in row.get(versions.HISTORY, []))]


def put_secret(rows: StateRows, body: list[Any]) -> None:
    """Write a secret. The body is [name, sealed, metadata, expect]."""
    name, sealed, metadata, expect = body
    check_name("secret", name)
    _check_encrypted_with_accepted_key(rows, name, sealed)
    fields = {"metadata": require_labels("metadata", metadata), "sealed": sealed}
    versions.put(rows, "secrets", name, fields, expect)


def put_secret_value(rows: StateRows, body: list[Any]) -> None:
    """Write a secret, and keep its metadata. The body is [name, sealed, expect]."""
    name, sealed, expect = body
    check_name("secret", name)
    old = rows.get_row("secrets", name, expect)
    put_secret(rows, [name, sealed, {} if old is None else old["metadata"], expect])


def replace_secret_ciphertexts(rows: StateRows, body: list[Any]) -> None:
    """Replace a secret's ciphertexts without changing its revision or notifying watchers.

    The body is [name, [current ciphertext, *ciphertexts of earlier versions], expect].
    """
    name, ciphertexts, expect = body
    check_name("secret", name)
    row = rows.require_row("secrets", name, expect)
    history = row.get(versions.HISTORY, [])
    if type(ciphertexts) is not list or len(ciphertexts) != 1 + len(history):
        raise RuleViolation("conflict", f"secret {name} has {1 + len(history)} versions")
    for sealed in ciphertexts:
        _check_encrypted_with_accepted_key(rows, name, sealed)
    row["sealed"] = ciphertexts[0]
    if history:
        pairs = zip(history, ciphertexts[1:], strict=True)
        row[versions.HISTORY] = [pack({**unpack(old), "sealed": new}) for old, new in pairs]
    rows.put("secrets", name, versions.pack_versioned_row(row))


def _check_encrypted_with_accepted_key(rows: StateRows, name: str, ciphertext: object) -> None:
    """Reject a secret encrypted with a data key that is being retired.

    The secret would become unreadable when that key is removed.
    """
    ciphertext = require_bytes("sealed value", ciphertext)
    keyring = rows.tables["keyring"].get(KEYRING_KEY)
    data_key = None if keyring is None else unpack(keyring).get("data_key")
    if data_key is not None and data_key != read_data_key_id(ciphertext):
        raise RuleViolation(
            "conflict", f"secret {name} was sealed by a data key that has been replaced"
        )


def put_keyring(rows: StateRows, body: list[Any]) -> None:
    """Write the encrypted keyring, and accept secrets encrypted with any key in it.

    The command body is [encrypted keyring, expected revision].
    """
    wrapped, expect = body
    _write_keyring_row(rows, {"wrapped": require_bytes("wrapped keyring", wrapped)}, expect)


def put_keyring_with_single_data_key(rows: StateRows, body: list[Any]) -> None:
    """Write the encrypted keyring, and accept only one data key for new secrets.

    The command body is [encrypted keyring, data key id, expected revision].
    """
    wrapped, data_key, expect = body
    fields = {
        "data_key": require_bytes("data key id", data_key),
        "wrapped": require_bytes("wrapped keyring", wrapped),
    }
    _write_keyring_row(rows, fields, expect)


def _write_keyring_row(rows: StateRows, fields: dict[str, Any], expect: object) -> None:
    rows.put(
        "keyring",
        KEYRING_KEY,
        rows.encode_row(rows.get_row("keyring", KEYRING_KEY, expect), fields),
    )
