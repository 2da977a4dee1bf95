"""The interface for writing, inspecting and opening snapshot archives.

The format is specified in docs/internals/archive-format.md. The implementation is in `writer`,
`reader`, `envelope`, `container`, `sections` and `file_keys`.
"""

from __future__ import annotations

from .envelope import Outline
from .file_keys import FileKeys, KeyWrapper
from .reader import (
    ArchiveReader,
    RecordCheck,
    hash_archive_file,
    open_archive,
    outline,
    report_errors_as,
)
from .sections import Pause, Record, no_pause
from .writer import SavedArchive, Section, rewrap, write_archive

__all__ = [
    "ArchiveReader",
    "FileKeys",
    "KeyWrapper",
    "Outline",
    "Pause",
    "Record",
    "RecordCheck",
    "SavedArchive",
    "Section",
    "hash_archive_file",
    "no_pause",
    "open_archive",
    "outline",
    "report_errors_as",
    "rewrap",
    "write_archive",
]
