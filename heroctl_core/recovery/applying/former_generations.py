"""Record what the destinations held at a restore, so that later backups can be distinguished."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Final

from ...raft.datadir.identity import read_json, write_json
from ..facts import FinalState, StoredEnds

_SEEN_FILE: Final = "stored.json"
_CLAIMS_FILE: Final = "claims.json"
_FINAL_FILE: Final = "predecessor.json"


def write_seen_revisions(generation_dir: Path, stored: StoredEnds) -> None:
    """Record the highest revision of each stored timeline, and the claims that the plan named."""
    ends = sorted(stored.ends, key=lambda end: end.revision)
    if seen := {end.timeline: end.revision for end in ends if end.timeline}:
        write_json(generation_dir / _SEEN_FILE, seen)
    if paths := sorted({claim.path for claim in stored.claims}):
        write_json(generation_dir / _CLAIMS_FILE, {"paths": paths})


def write_final_state(generation_dir: Path, final: FinalState | None) -> None:
    """Record the final sign that a restore relies on, so that it is checked after a restart too."""
    if final is not None:
        write_json(generation_dir / _FINAL_FILE, asdict(final))


def read_final_state(generation_dir: Path) -> FinalState | None:
    """Return what `write_final_state` recorded."""
    path = generation_dir / _FINAL_FILE
    return FinalState(**read_json(path)) if path.exists() else None


def read_named_claims(generation_dir: Path) -> frozenset[str]:
    """Return the paths of the claims that the restore's plan named."""
    path = generation_dir / _CLAIMS_FILE
    return frozenset(read_json(path)["paths"] if path.exists() else ())


def read_seen_revisions(generation_dir: Path) -> dict[str, int]:
    """Return what `write_seen_revisions` recorded. Only the restored node has a record."""
    path = generation_dir / _SEEN_FILE
    return read_json(path) if path.exists() else {}
