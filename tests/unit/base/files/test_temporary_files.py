"""A hint names TMPDIR only if setting that variable would help."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.base.files.temporary_files import temporary_directory
from heroctl_core.errors import FileFault


def _provoke_hint(code: int, spool: Path | None = None, file: Path | None = None) -> str:
    with (
        pytest.raises(FileFault) as caught,
        temporary_directory(spool) as directory,
        wrap_os_errors(file or directory / "download"),
    ):
        raise OSError(code, os.strerror(code))
    return str(caught.value.hint)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
def test_full_temporary_directory_names_tmpdir(code: int) -> None:
    assert "set TMPDIR" in _provoke_hint(code)


def test_other_failures_do_not_name_tmpdir(tmp_path: Path) -> None:
    assert "TMPDIR" not in _provoke_hint(errno.EIO)
    assert "TMPDIR" not in _provoke_hint(errno.ENOSPC, spool=tmp_path)
    assert "TMPDIR" not in _provoke_hint(errno.ENOSPC, file=tmp_path / "snapshot.tar.gz")
