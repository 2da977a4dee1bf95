"""Read and write the data directory's small JSON files, including node.json.

The files are written atomically and durably, with a checksum that is verified on reading. A flipped
bit in a marker or header could let a node vote twice or impersonate another, so it must be
detected. Two keys indicate a checksum, and a file with either must be byte for byte what this
module writes: no single bit flip removes both keys or leaves the text unchanged. A file with
neither key was written by a release without checksums.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from ...base.deferred import dataclass
from ...base.files.group_access import IDENTITY_FILE as IDENTITY_FILE
from ...base.files.ownership import write_owned_file
from ...base.files.private_files import read_private_file
from ...errors import Damaged, UnsupportedVersion

FORMAT: Final = 1
_BYTES_MAX: Final = 1 << 20
_CHECKSUM_KEY = "sha256"
_NOTE_KEY = "sha256_of"
_NOTE_TEXT: Final = "this object without these two keys, as JSON with sorted keys and indent 1"
_RECOVERY_HINT: Final = (
    "the disk may be failing: restore the file from a backup, or move the "
    "data directory aside and then let this node join as a new member or restore a snapshot"
)


def write_json(path: Path, value: Mapping[str, Any]) -> None:
    """Write `value` with a checksum, atomically and durably."""
    write_owned_file(path, _encode_with_checksum(value))


def read_json(path: Path, *, hint: str = _RECOVERY_HINT) -> dict[str, Any]:
    """Read a JSON object and verify its checksum.

    File permissions are not checked, because these files contain no secrets.

    Raises:
        Damaged: The file is not a JSON object or its checksum does not match.
    """
    text = read_private_file(path, max_bytes=_BYTES_MAX, any_mode=True)
    try:
        value = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise Damaged(f"{path} is not valid JSON", hint=hint) from error
    if not isinstance(value, dict):
        raise Damaged(f"{path} is not a JSON object", hint=hint)
    if _CHECKSUM_KEY in value or _NOTE_KEY in value:
        value = {key: value[key] for key in value if key not in (_CHECKSUM_KEY, _NOTE_KEY)}
        if _encode_with_checksum(value) != text:
            raise Damaged(f"{path} is corrupt: its sha256 does not match", hint=hint)
    return value


def _encode_with_checksum(value: Mapping[str, Any]) -> bytes:
    digest = hashlib.sha256(_encode_json(value)).hexdigest()
    return _encode_json({**value, _CHECKSUM_KEY: digest, _NOTE_KEY: _NOTE_TEXT})


def _encode_json(value: Mapping[str, Any]) -> bytes:
    return json.dumps(value, indent=1, sort_keys=True).encode() + b"\n"


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a data directory, stored in node.json.

    Attributes:
        member_id: A random 128-bit hex id, which changes when the node leaves a generation.
        cluster_id: The cluster's id, or None while the directory has no generation.
    """

    node_name: str
    member_id: str
    cluster_name: str
    cluster_id: str | None = None


def read_identity(path: Path) -> Identity | None:
    """Read node.json from a data directory, or return None if it does not exist.

    Raises:
        Damaged: The file is invalid.
        UnsupportedVersion: A newer release wrote the file.
    """
    file = path / IDENTITY_FILE
    if not file.exists():
        return None
    value = read_json(file)
    number = value.get("format")
    if type(number) is not int:
        raise Damaged(f"{file} has no format number")
    if number > FORMAT:
        raise UnsupportedVersion(
            f"{file} has format {number}, this release reads up to {FORMAT}",
            hint="install the release that wrote it, or a newer one",
        )
    for name in ("node_name", "member_id", "cluster_name"):
        if not isinstance(value.get(name), str):
            raise Damaged(f"{file} has no {name}")
    return Identity(
        value["node_name"],
        value["member_id"],
        value["cluster_name"],
        str(value["cluster_id"]) if value.get("cluster_id") else None,
    )


def write_identity(path: Path, identity: Identity) -> None:
    """Durably write node.json in the data directory `path`."""
    value = {
        "format": FORMAT,
        "node_name": identity.node_name,
        "member_id": identity.member_id,
        "cluster_name": identity.cluster_name,
        "cluster_id": identity.cluster_id,
    }
    write_json(path / IDENTITY_FILE, value)
