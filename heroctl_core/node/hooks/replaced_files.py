"""Keep the data that a load replaces, in DATA_DIR/hooks/replaced-NAME/.

If the file cannot be written, the load fails, because it would destroy the only copy.
"""

from __future__ import annotations

import hashlib
import re
from pathlib import Path
from typing import Final

from ...base.files.atomic import create_directory, write_atomic
from ...base.files.os_errors import wrap_os_errors
from ...raft.datadir.data_marker import HOOKS_DIRECTORY
from .data_adapter import PresentData

_KEPT_FILES: Final = 3
# A sequence number and the start of the digest. A killed write leaves the suffix behind.
_FILE_NAME: Final = re.compile(r"(\d{6,})-([0-9a-f]{16})(\.partial)?")


def keep_replaced_data(data_dir: Path, name: str, present: PresentData) -> Path:
    """Write the data to a new private file, delete all but the newest, and return its path."""
    directory = _create_directory(data_dir, name)
    digest = _compute_digest(present)
    with wrap_os_errors(directory):
        matches = (_FILE_NAME.fullmatch(file.name) for file in directory.iterdir())
        older = sorted(filter(None, matches), key=lambda match: int(match[1]), reverse=True)
        number = int(older[0][1]) + 1 if older else 1
        path = directory / f"{number:06d}-{digest}"
        _write(path, present)
        distinct = [match for match in older if match[2] != digest and not match[3]]
        for match in older:
            if match not in distinct[: _KEPT_FILES - 1]:
                (directory / f"{match[0]}-wal").unlink(missing_ok=True)
                (directory / match[0]).unlink()
    return path


def keep_data_before_retry(data_dir: Path, name: str, present: PresentData) -> Path:
    """Keep the data before a load is repeated, and return the path of its file.

    The failed attempt may have left a mixture, which must not displace the numbered files.
    """
    directory = _create_directory(data_dir, name)
    with wrap_os_errors(directory):
        if equal := next(directory.glob(f"*-{_compute_digest(present)}"), None):
            return equal
        _write(directory / "retry", present)
    return directory / "retry"


def _create_directory(data_dir: Path, name: str) -> Path:
    directory = data_dir / HOOKS_DIRECTORY / f"replaced-{name}"
    create_directory(directory)
    return directory


def _write(path: Path, present: PresentData) -> None:
    wal = path.with_name(f"{path.name}-wal")  # SQLite looks for it under this name.
    if present.wal:
        write_atomic(wal, present.wal)
    else:
        wal.unlink(missing_ok=True)
    write_atomic(path, present.data)


def _compute_digest(present: PresentData) -> str:
    digest = hashlib.sha256(present.data)
    digest.update(present.wal)
    return digest.hexdigest()[:16]
