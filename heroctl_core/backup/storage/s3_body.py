"""Stream the body of an S3 request from a file or from memory, and report its progress.

Upload threads are short-lived, so they must allocate no large buffer; see
`base/threads/companions.py`.
"""

from __future__ import annotations

import io
from dataclasses import dataclass
from hashlib import md5
from pathlib import Path

from ...base import portable
from ...base.files.os_errors import wrap_os_errors
from ...errors import FileFault
from .base import TRANSFER_CHUNK_BYTES, ProgressCallback


@dataclass(frozen=True, slots=True)
class FilePart:
    """A range of an open file, which is read only when it is sliced."""

    path: Path
    fd: int
    offsets: range

    def __len__(self) -> int:
        return len(self.offsets)

    def __getitem__(self, part: slice) -> bytes:
        wanted = self.offsets[part]
        with wrap_os_errors(self.path):
            data = portable.read_at(self.fd, len(wanted), wanted.start)
        if len(data) < len(wanted):
            raise FileFault(f"{self.path} became shorter while it was sent")
        return data


BodyContent = bytes | memoryview | FilePart


def compute_md5(content: BodyContent) -> bytes:
    """Return the digest with which the server checks a body."""
    digest = md5(usedforsecurity=False)
    for start in range(0, len(content), TRANSFER_CHUNK_BYTES):
        digest.update(content[start : start + TRANSFER_CHUNK_BYTES])
    return digest.digest()


class ProgressBody(io.BufferedIOBase):
    """A request body that reports upload progress.

    Each byte is reported once, even if the request is retried. Reads for signing are not reported.

    Attributes:
        read_error: The error of the file or the callback, which boto3 would hide.
    """

    def __init__(self, content: BodyContent, progress: ProgressCallback) -> None:
        self._content = content
        self._progress = progress
        self._position = 0
        self._reported_bytes = 0
        self._is_signed = False
        self.read_error: BaseException | None = None

    def start(self) -> None:
        """Rewind the body for a new attempt at the request."""
        self.seek(0)
        self._is_signed = False

    def mark_signed(self) -> None:
        """Mark the request as signed, so that further reads count as upload progress."""
        self._is_signed = True

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        origins = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: len(self._content)}
        self._position = origins[whence] + offset
        return self._position

    def read(self, size: int | None = -1, /) -> bytes:
        """Return all remaining bytes, or with `size`, at most one chunk."""
        size = len(self._content) if size is None or size < 0 else min(size, TRANSFER_CHUNK_BYTES)
        try:
            data = bytes(self._content[self._position : self._position + size])
            self._position += len(data)
            self._report_progress()
        except BaseException as error:
            self.read_error = error
            raise
        return data

    def _report_progress(self) -> None:
        new_bytes = self._position - self._reported_bytes
        if self._is_signed and new_bytes > 0:
            self._reported_bytes = self._position
            self._progress(new_bytes)
