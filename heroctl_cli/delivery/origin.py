"""Remember which cluster a rendered file comes from, so that a new cluster cannot empty it."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.formatting import shell_quote
from heroctl_core.errors import CommandRejected, HeroctlError

from .selection import Selector

# The record is a hidden file with one comment, because some programs load a whole directory.
_PREFIX: Final = "# heroctl template: "


@dataclass(frozen=True, slots=True)
class _FileOrigin:
    """A cluster, and a hash of each name or prefix that had values there."""

    cluster_id: str
    selector_hashes: frozenset[str]


def check_origin(path: Path, cluster_id: str, unmatched: Iterable[Selector]) -> None:
    """Raise CommandRejected if the file has another cluster's values for an unmatched selector."""
    origin = _read_origin(path)
    if origin and origin.cluster_id != cluster_id and origin.selector_hashes & _hash_all(unmatched):
        raise CommandRejected(
            "not_found",
            f"{path} was not replaced: it comes from cluster {origin.cluster_id}, and the node "
            f"belongs to cluster {cluster_id}, which lacks some of its values",
            hint="restore a backup, or put the values again; to render the file without them, "
            f"first run: rm {shell_quote(_locate_record(path))}",
        )


def save_origin(path: Path, cluster_id: str, matched: Iterable[Selector]) -> None:
    """Record where the values in the file come from, unless its directory is read-only."""
    origin = _FileOrigin(cluster_id, _hash_all(matched))
    if path.is_file() and origin != _read_origin(path):
        words = " ".join([cluster_id, *sorted(origin.selector_hashes)])
        with suppress(HeroctlError):
            write_atomic(_locate_record(path), f"{_PREFIX}{words}\n".encode())


def _read_origin(path: Path) -> _FileOrigin | None:
    with suppress(OSError, ValueError):
        text = _locate_record(path).read_text(encoding="ascii")
        cluster_id, *hashes = text.removeprefix(_PREFIX).split()
        if path.is_file():
            return _FileOrigin(cluster_id, frozenset(hashes))
    return None


def _locate_record(path: Path) -> Path:
    target = Path(os.path.realpath(path))
    return target.with_name(f".{target.name}.origin")


def _hash_all(selectors: Iterable[Selector]) -> frozenset[str]:
    """Hash the selectors, because a template may compute a name from a secret."""
    texts = (ascii((each.kind, each.name, each.is_prefix)) for each in selectors)
    return frozenset(hashlib.sha256(text.encode()).hexdigest()[:16] for text in texts)
