"""Pieces on this node's disk that some destination still lacks: after a restart of the leader it
goes on with them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from hashlib import sha256
from itertools import accumulate
from pathlib import Path
from shutil import disk_usage
from typing import Final

from ... import limits
from ...base.files import faults, write_atomic
from ..names import parse_piece_name
from .progress import Spooled

log: Final = logging.getLogger("heroctl.backup")


class Spool:
    """A folder with at most limits.SPOOL_BYTES. Any thread."""

    def __init__(self, folder: Path) -> None:
        """Takes in what is there. FileFault."""
        self._folder = folder
        self._lock = threading.Lock()
        with faults(folder):
            folder.mkdir(mode=0o700, exist_ok=True)
            files = {path: _spooled(path) for path in folder.iterdir()}
            for path, piece in files.items():
                if piece is None:  # a kill left it half written
                    path.unlink()
        there = filter(None, files.values())
        in_order = sorted(there, key=lambda piece: (piece.time_ms, piece.revision))
        self.pieces = tuple(in_order)  # the newest last

    def add(self, piece: Spooled, data: bytes) -> None:
        """Keeps one more, durably, after dropping the oldest beyond the limit. FileFault."""
        self._make_room(piece.size_bytes)
        write_atomic(self._path(piece), data)
        with self._lock:
            self.pieces = (*self.pieces, piece)

    def _make_room(self, size_bytes: int) -> None:
        """Also leaves as much of the disk free as the pieces take: the node's log needs it."""
        with faults(self._folder):
            self._folder.mkdir(mode=0o700, exist_ok=True)  # somebody may have made room, too
            most = min(limits.SPOOL_BYTES, disk_usage(self._folder).free) - size_bytes
        sizes = accumulate(each.size_bytes for each in reversed(self.pieces))
        if too_many := sum(size > most for size in sizes):
            log.error("%d pieces of continuous backup were given up: no room is left", too_many)
            self.drop(set(self.pieces[:too_many]).__contains__)

    def drop(self, is_done: Callable[[Spooled], bool]) -> None:
        """Forgets those that nobody needs any more."""
        with self._lock:
            done = dict.fromkeys(filter(is_done, self.pieces))  # there may be 100 000
            if done:
                self.pieces = tuple(piece for piece in self.pieces if piece not in done)
        for piece in done:
            with faults(self._folder):
                self._path(piece).unlink(missing_ok=True)

    def read(self, piece: Spooled) -> bytes | None:
        """Its bytes; None when they are not there any more, or not what they were: it is dropped
        then."""
        says = parse_piece_name(piece.name)
        try:
            data = self._path(piece).read_bytes()
        except OSError as error:
            log.warning("%s cannot be read: %s", self._path(piece), error.strerror)
        else:
            if says is not None and sha256(data).hexdigest().startswith(says.sha256):
                return data
            log.error("%s is damaged", self._path(piece))
        self.drop(lambda each: each is piece)
        return None

    def _path(self, piece: Spooled) -> Path:
        return self._folder / f"{piece.first_ms}-{piece.time_ms}-{piece.name}"


def _spooled(path: Path) -> Spooled | None:
    """What the name of a file says; None when it is no whole piece."""
    first, _, rest = path.name.partition("-")
    last, _, name = rest.partition("-")
    says = parse_piece_name(name)
    if says is None:
        return None
    return Spooled(name, says.after, says.revision, int(first), int(last), path.stat().st_size)
