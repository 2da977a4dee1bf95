"""The interface for writing, inspecting and opening snapshot archives.

The format is specified in docs/archive-format.md. The implementation is in `writer`, `reader`,
`container`, `sections` and `file_keys`.
"""

from __future__ import annotations

from .file_keys import FileKeys, Wrapper
from .reader import Archive, Outline, RecordCheck, called, open_archive, outline
from .sections import Pause, Record, no_pause
from .writer import Saved, Section, rewrap, write_archive

__all__ = [
    "Archive",
    "FileKeys",
    "Outline",
    "Pause",
    "Record",
    "RecordCheck",
    "Saved",
    "Section",
    "Wrapper",
    "called",
    "no_pause",
    "open_archive",
    "outline",
    "rewrap",
    "write_archive",
]
