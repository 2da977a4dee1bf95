"""The file DATA_DIR/hooks/file-NAME, which says that a member has had data on disk.

For a SQLite file, it holds the application id, and the revision of the restore to which the file
belongs. For other hooks, both are 0. An operator empties it to make the member keep its data.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from ...base.files.atomic import create_directory, write_atomic
from ...base.files.os_errors import wrap_os_errors
from ...base.formatting import shell_quote
from ...raft.datadir.data_marker import get_marker_path


class RecordedFile(NamedTuple):
    """The content of a record."""

    file_id: int
    restored: int


class FileRecord:
    """A member's record of the data that its saves must find."""

    def __init__(self, data_dir: Path, name: str) -> None:
        self._marker = get_marker_path(data_dir.absolute(), name)
        self._path = self._marker.with_name(f"file-{name}")

    @property
    def load_advice(self) -> str:
        """The steps that replace the present data with the copy."""
        command = f"truncate -s 0 {shell_quote(str(self._marker))}"
        goal = "to load the saved copy and set the present data aside"
        return f"{goal}, run `{command}` and restart the service"

    @property
    def choices(self) -> str:
        """The two ways to continue with data that may not be the member's own."""
        command = f"truncate -s 0 {shell_quote(str(self._path))}"
        return f"{self.load_advice}; to keep the present data instead, run `{command}`"

    @property
    def is_emptied(self) -> bool:
        """Whether the operator has chosen to keep the present data."""
        return self._read_bytes() == b""

    @property
    def is_load_requested(self) -> bool:
        """Whether the operator has chosen to load the copy at the node's next start."""
        with wrap_os_errors(self._marker):
            return self._marker.exists() and not self._marker.stat().st_size

    def read(self) -> RecordedFile | None:
        """Return the record, or None if it is missing, empty or damaged."""
        try:
            file_id, restored = map(int, (self._read_bytes() or b"").split())
        except ValueError:
            return None
        return RecordedFile(file_id, restored)

    def write(self, recorded: RecordedFile) -> None:
        """Store the record durably, unless it is unchanged."""
        if self.read() != recorded:
            create_directory(self._path.parent)
            write_atomic(self._path, b"%d %d\n" % recorded)

    def delete(self) -> None:
        """Forget that the member has had data."""
        with wrap_os_errors(self._path):
            self._path.unlink(missing_ok=True)

    def _read_bytes(self) -> bytes | None:
        with wrap_os_errors(self._path):
            return self._path.read_bytes() if self._path.exists() else None
