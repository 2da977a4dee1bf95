"""The small JSON files of a data folder, and node.json among them: which member the folder is.

They are written whole and durable, with a checksum, and read with it. A flipped bit in a mark or a
header could let a node vote twice or pass for another one, so it must be noticed. Two keys say that
a file has a checksum, and it then is exactly the text that is written here: no flip of one bit
takes both keys away, and none leaves the text as it was. A file with neither key was written by a
release before there were checksums."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ...base import files
from ...errors import Damaged, UnsupportedVersion

FORMAT: Final = 1
FILE: Final = "node.json"
_BYTES_MAX: Final = 1 << 20
_SUM, _NOTE = "sha256", "sha256_of"
_NOTE_TEXT: Final = "this object without these two keys, as JSON with sorted keys and indent 1"
_WAY_OUT: Final = (
    "the disk may be failing: put the file back from a backup, or move the data folder away; then "
    "let this node join as a new member, or restore a snapshot"
)


def write_json(path: Path, value: Mapping[str, Any]) -> None:
    """Durable when it returns; the file is the old one or the new one, never half of it."""
    files.write_atomic(path, _sealed(value))


def read_json(path: Path, *, way_out: str = _WAY_OUT) -> dict[str, Any]:
    """The object in the file; Damaged when it is none, or not as it was written. Nothing secret is
    in these files, so a copy with other rights is no reason to refuse them."""
    text = files.read_private(path, max_bytes=_BYTES_MAX, any_mode=True)
    try:
        value = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise Damaged(f"{path} is no JSON", hint=way_out) from error
    if not isinstance(value, dict):
        raise Damaged(f"{path} is no JSON object", hint=way_out)
    if _SUM in value or _NOTE in value:
        value = {key: value[key] for key in value if key not in (_SUM, _NOTE)}
        if _sealed(value) != text:
            raise Damaged(f"{path} is not what was written: its sha256 differs", hint=way_out)
    return value


def _sealed(value: Mapping[str, Any]) -> bytes:
    digest = hashlib.sha256(_text(value)).hexdigest()
    return _text({**value, _SUM: digest, _NOTE: _NOTE_TEXT})


def _text(value: Mapping[str, Any]) -> bytes:
    return json.dumps(value, indent=1, sort_keys=True).encode() + b"\n"


@dataclass(frozen=True, slots=True)
class Identity:
    """`member_id` is random, 128 bits in hex, and changes when a generation was left. `cluster_id`
    is None until the folder has its first generation and after it was left."""

    node_name: str
    member_id: str
    cluster_name: str
    cluster_id: str | None = None


def read_identity(path: Path) -> Identity | None:
    """The identity in a data folder, None where there is none yet; Damaged, UnsupportedVersion."""
    file = path / FILE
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
    """Durable when it returns."""
    value = {
        "format": FORMAT,
        "node_name": identity.node_name,
        "member_id": identity.member_id,
        "cluster_name": identity.cluster_name,
        "cluster_id": identity.cluster_id,
    }
    write_json(path / FILE, value)
