"""An archive as a file, also from a pipe, and how it is shown: what it says without a key."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Final

from heroctl_core.base.files import faults
from heroctl_core.base.formatting import in_command, size
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import UsageError
from heroctl_core.snapshot.archive import Outline, called

from ..cluster import local
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.backup.storage.sources import Source

FILE: Final = "FILE may be DESTINATION/OBJECT or s3://BUCKET/KEY; - is stdin."
_NAME_MAX: Final = 500  # it also travels in the first line of a request


def refuse_data_folder(file: str) -> None:
    """UsageError for an archive in the place of a file that a node of this machine needs; it may be
    another node than the one that is asked."""
    inside = Path(file).resolve().parent
    for folder in (inside, *inside.parents):
        if (folder / "node.json").exists() and (folder / "generations").is_dir():
            if inside.is_relative_to(folder / "backups"):
                return
            raise UsageError(
                f"{file} would be among the node's own files",
                hint=f"choose another folder; in this one only {folder / 'backups'} is for it",
            )


def _find_source(file: str) -> Source | None:
    """Parse `s3://BUCKET/KEY` or `DESTINATION/OBJECT`. An existing file is always a path."""
    if "/" not in file or os.path.lexists(file):
        return None
    from heroctl_core.backup.storage import sources

    here = local.resolve(None)
    if here.config is None:
        return sources.source_of(file, ())
    own = sources.own_folder(here.config.node.name, here.data_dir)
    return sources.source_of(file, [*here.config.backup.storage, own])


def _is_destination(name: str) -> bool:
    config = local.resolve(None).config
    return config is not None and name in {storage.name for storage in config.backup.storage}


def name_of(file: str) -> str:
    """What a receipt calls the archive: its path, as text that any program can take."""
    if file == "-":
        return "stdin"
    if _find_source(file) is not None:
        return file[-_NAME_MAX:]
    return os.fsencode(Path(file).absolute()).decode(errors="replace")[-_NAME_MAX:]


@contextmanager
def as_file(file: str) -> Iterator[Path]:
    """The archive as a file; what comes through a pipe or from a destination is kept for as long as
    it is needed."""
    if file != "-":
        if (source := _find_source(file)) is not None:
            from heroctl_core.backup.storage.factory import open_storage
            from heroctl_core.recovery.downloads import download_object

            from .reporter import TerminalReporter

            storage = open_storage(source.storage)
            with download_object(storage, source.name, file, TerminalReporter()) as path:
                yield path
            return
        with faults(file):
            exists = Path(file).exists()
        if not exists:
            hint = "check the path; one of heroctl snapshot list is DESTINATION/NAME"
            if _is_destination(file):
                name = in_command(file)
                hint = f"it is a destination: {name}/OBJECT, or restore --latest --dest {name}"
            raise UsageError(f"{file}: no such file or directory", hint=hint)
        yield Path(file)
        return
    if sys.stdin.isatty():
        raise UsageError("stdin is a terminal", hint="give a FILE, or a pipe before it")
    with TemporaryDirectory(prefix="heroctl-") as folder:
        path = Path(folder) / "stdin"
        with faults(path), path.open("xb") as copy:
            shutil.copyfileobj(sys.stdin.buffer, copy)
        with called("stdin", path):
            yield path


def shown(outline: Outline, keys: Sequence[BackupKey]) -> dict[str, Any]:
    """The outline as JSON, with the files of those of `keys` that open it; keys are stable."""
    head = outline.manifest.header
    return {
        "cluster": head.cluster_name,
        "cluster_id": head.cluster_id,
        "generation": head.lineage[-1][0] if head.lineage else 0,
        "epoch": head.epoch,
        "revision": head.revision,
        "created_at": head.created_at,
        "node": head.node,
        "stale": head.stale,
        "heroctl_version": head.heroctl_version,
        "encrypted": outline.manifest.encryption is not None,
        "key_ids": list(outline.key_ids),
        "key_files": {key.key_id: key.source for key in keys if key.key_id in outline.key_ids},
        "size_bytes": outline.size_bytes,
        "sha256": outline.sha256,
        "sections": {entry.name: entry.records for entry in outline.manifest.sections},
    }


def _key(found: dict[str, Any], key_id: str) -> str:
    """One key that opens the archive, and where it is on this machine."""
    return f"{key_id} ({found['key_files'].get(key_id, 'no key file here')})"


def tell(found: dict[str, Any]) -> None:
    """Prints it for people."""
    lines = {
        "cluster": f"{found['cluster']} ({found['cluster_id']})",
        "created": f"{found['created_at']} on {found['node']}",
        "revision": f"{found['revision']} of generation {found['generation']}",
        "state": "without a quorum: later writes may be missing" if found["stale"] else "complete",
        "version": f"heroctl {found['heroctl_version']}",
        "key": ", ".join(_key(found, key_id) for key_id in found["key_ids"])
        or "none: not encrypted",
        "size": size(found["size_bytes"]),
        "sha256": found["sha256"],
    }
    for name, value in lines.items():
        output.line(f"{name:<9} {value}")
    output.line()
    output.table(["SECTION", "RECORDS"], list(found["sections"].items()))
