"""A segment stays in the spool when only the process is short of resources."""

import errno
from pathlib import Path
from unittest.mock import patch

import pytest

from heroctl_core.backup.continuous.spool import Spool, SpooledSegment
from heroctl_core.errors import FileFault


def test_segment_survives_a_lack_of_descriptors(tmp_path):
    spool = Spool(tmp_path / "unsent")
    segment = SpooledSegment("a.piece", 0, 1, 0, 0, 4)
    spool.add(segment, b"data")
    error = OSError(errno.EMFILE, "Too many open files")
    with patch.object(Path, "open", side_effect=error), pytest.raises(FileFault):
        spool.read(segment)
    assert segment in spool.segments
