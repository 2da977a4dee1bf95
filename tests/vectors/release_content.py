"""What the vectors of the releases hold, and how it is read.

`save_release.py` runs this module with each release, and the tests run it with today's code.
"""

from __future__ import annotations

import dataclasses
from base64 import b64encode
from collections.abc import Mapping
from enum import Enum
from hashlib import sha256
from pathlib import Path
from typing import Any

import heroctl_core
from heroctl_core import ControlPlane, Extension, Refusal

KEY = sha256(b"the public key of the test vectors").digest()  # The same key as in vector_parts.py.
CLUSTER = "prod"
MEMBERS = ("n1", "n2", "n3")


def write_key_file(directory: Path) -> Path:
    """Write the cluster key, which no vector contains."""
    path = directory / "key"
    path.touch(0o600)
    path.write_bytes(b64encode(KEY) + b"\n")
    return path


def apply_flag(_rows: object, payload: bytes, _stamp: object) -> dict[str, bytes | None] | Refusal:
    """Store a row for NAME=STATE, delete it for NAME, and refuse an empty payload."""
    if not payload:
        return Refusal("invalid", "a flag needs a name")
    name, separator, state = payload.decode().partition("=")
    return {name: state.encode() if separator else None}


def apply_typed(rows: Any, command: Any, stamp: Any) -> dict[str, object]:
    """Apply the calls that different releases log in different ways."""
    if command == "revision":
        return {"revision": stamp.revision}
    if command == "large":
        return dict.fromkeys("xyz", (rows.get("total"), bytes(100_000)))
    if command == "append":  # Release 0.6.0 loses a change in place, so a replay must too.
        rows.get("list", []).append(1)
        return {"list": rows.get("list", [])}
    return {"total": rows.get("total", 0) + 1 // command}


def build_extensions() -> list[Extension]:
    """Return the extensions of every node in the vectors."""
    extensions = [Extension("flags", apply_flag)]
    if hasattr(heroctl_core, "TypedExtension"):
        extensions.append(heroctl_core.TypedExtension("typed", apply_typed))
    return extensions


def build_hooks(data: bytearray) -> Extension:
    """Return snapshot hooks that save and load `data`."""

    def load(saved: bytes) -> None:
        data[:] = saved

    return heroctl_core.SnapshotHooks(
        "memory", serialize=lambda: bytes(data), deserialize=load, on_disk=False
    )


def digest_rows(view: Any) -> dict[str, dict[str, str]]:
    """Return a short digest of every row, by kind and key."""
    return {
        kind: {key: sha256(row).hexdigest()[:12] for key, row in view.items(kind)}
        for kind in view.kinds
        if view.count(kind)
    }


def read_objects(plane: ControlPlane) -> dict[str, Any]:
    """Return the decoded rows as JSON values, with their versions and the secrets in plain text."""
    objects: dict[str, Any] = {
        "policies": plane.acl.policies.list(),
        "roles": plane.acl.roles.list(),
        "tokens": plane.acl.tokens.list(),
        "samples": plane.metrics.get("queue_length"),
    }
    for kind in ("jobs", "secrets", "ingress", "nodes", "settings", "locks", "tasks"):
        if hasattr(plane, kind):
            objects[kind] = getattr(plane, kind).list()
    for kind in {"jobs", "secrets", "settings"} & objects.keys():
        rows = getattr(plane, kind)
        objects[f"versions of {kind}"] = [
            rows.get(row.name, version=former.version)
            for row in objects[kind]
            for former in rows.history(row.name)
        ]
    return dict(to_json(objects))


def to_json(value: Any) -> Any:
    """Convert a result of the library to a JSON value, without its private fields."""
    if isinstance(value, Enum):
        return value.value
    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
        return {name: to_json(getattr(value, name)) for name in names if not name.startswith("_")}
    if isinstance(value, Mapping):
        return {key: to_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [to_json(item) for item in value]
    if isinstance(value, bytes):
        return value.hex()
    return value
