"""Remember what the files of a large `apply` parsed to, because parsing YAML dominates its time.

The cache holds nothing about the cluster, so every document is still compared with its resource.
An entry is found by a digest of the file's text and of HeroCtl's version, so it cannot be stale.

Each list of sources has one cache file: a line with a checksum, then a line with the digest and the
JSON of each input file. It keeps only the entries of the latest run. A cache that cannot be read or
written is not an error, because the files are then parsed as they are on the first run.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import zlib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from heroctl_core import __version__, limits
from heroctl_core.errors import HeroctlError
from heroctl_core.toolkit.files import write_atomic
from heroctl_core.toolkit.portable import IS_WINDOWS

MIN_BYTES: Final = 256 * limits.KIB  # Less is parsed faster than Python starts.
MAX_BYTES: Final = 256 * limits.MIB  # The limit for all cache files together.

_SECRET_KINDS: Final = ("secret", "token")
# This also finds a secret that is commented out, which could be guessed from the text's digest.
_SECRET_DOCUMENT: Final = re.compile(r"kind\W*(?:secret|token)")


class ParseCache:
    """The parsed documents of the files in `sources`, kept in the user's cache directory."""

    def __init__(self, sources: Sequence[str]) -> None:
        self._path: Path | None = None
        self._stored: dict[bytes, bytes] = {}
        self._used: dict[bytes, bytes] = {}
        with suppress(OSError, RuntimeError):  # RuntimeError means that there is no home directory.
            self._path = _choose_cache_path(sources)
            self._stored = _read_entries(self._path) if self._path else {}

    def get(self, text: str) -> list[dict[str, Any]] | None:
        """Return the documents that `text` parsed to in the previous run, or None."""
        key = _compute_key(text)
        if key not in self._stored:
            return None
        self._used[key] = self._stored[key]
        bodies: list[dict[str, Any]] = json.loads(self._stored[key])
        return bodies

    def add(self, text: str, bodies: list[dict[str, Any]]) -> None:
        """Remember that `text` parsed to `bodies`, unless it contains a secret or a token."""
        has_secrets = any(body["kind"] in _SECRET_KINDS for body in bodies)
        if not has_secrets and not _SECRET_DOCUMENT.search(text.lower()):
            encoded = json.dumps(bodies, separators=(",", ":"), check_circular=False).encode()
            self._used[_compute_key(text)] = encoded

    def save(self) -> None:
        """Replace the cache file with the entries that this run has used or added."""
        if self._path is None or self._used.keys() == self._stored.keys():
            return
        content = b"".join(b"%b %b\n" % entry for entry in self._used.items())
        with suppress(OSError, HeroctlError):
            if MIN_BYTES <= len(content) <= MAX_BYTES:
                self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_atomic(self._path, b"%d\n%b" % (zlib.crc32(content), content))
                _delete_oldest_files(self._path.parent)
            else:
                self._path.unlink(missing_ok=True)


def _compute_key(text: str) -> bytes:
    data = f"{__version__}\n{text}".encode(errors="surrogatepass")
    return hashlib.sha256(data).hexdigest().encode()


def _choose_cache_path(sources: Sequence[str]) -> Path | None:
    """Return the path of the cache file, or None if its directory is another user's.

    Under sudo, root would otherwise create directories in a home that their owner cannot write to.
    """
    base = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute()
    directory = base / "heroctl" / "apply"
    existing = next((path for path in (directory, *directory.parents) if path.exists()), base)
    if not IS_WINDOWS and existing.stat().st_uid != os.geteuid():
        return None
    paths = json.dumps(sorted(os.path.abspath(source) for source in sources))  # noqa: PTH100
    return directory / hashlib.sha256(paths.encode()).hexdigest()[:32]


def _read_entries(path: Path) -> dict[bytes, bytes]:
    """Return the entries of a cache file, or none if it is damaged or others could change it."""
    if not path.is_file():  # Opening a FIFO would block until another process writes to it.
        return {}
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        if not IS_WINDOWS and (status.st_uid != os.geteuid() or status.st_mode & 0o022):
            return {}
        checksum, content = file.readline(limits.KIB), file.read(min(status.st_size, MAX_BYTES))
    if checksum != b"%d\n" % zlib.crc32(content):
        return {}
    entries = (line.partition(b" ") for line in content.splitlines())
    return {key: documents for key, _, documents in entries}


def _delete_oldest_files(directory: Path) -> None:
    """Delete the cache files that were written first, until the rest fit in MAX_BYTES."""
    files = {path: path.stat() for path in directory.iterdir()}
    total_bytes = 0
    for path in sorted(files, key=lambda path: files[path].st_mtime_ns, reverse=True):
        total_bytes += files[path].st_size
        if total_bytes > MAX_BYTES:
            path.unlink(missing_ok=True)
