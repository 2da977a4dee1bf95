"""The files that keep the data which a load replaces."""

from __future__ import annotations

from heroctl_core.node.hooks.data_adapter import PresentData
from heroctl_core.node.hooks.replaced_files import keep_data_before_retry, keep_replaced_data


def test_newest_three_distinct_files_stay_and_are_private(tmp_path):
    directory = keep_replaced_data(tmp_path, "shop", PresentData(b"a")).parent
    (directory / "notes.txt").write_bytes(b"the operator's")
    (directory / f"000002-{'0' * 16}.partial").write_bytes(b"killed")
    for data in (b"b", b"c", b"d", b"d"):
        path = keep_replaced_data(tmp_path, "shop", PresentData(data))
    kept = [file.read_bytes() for file in sorted(directory.iterdir())]
    assert kept == [b"b", b"c", b"d", b"the operator's"]
    assert path.stat().st_mode & 0o077 == 0


def test_retries_share_one_file_and_displace_no_other(tmp_path):
    first = keep_replaced_data(tmp_path, "shop", PresentData(b"a"))
    assert keep_data_before_retry(tmp_path, "shop", PresentData(b"a")) == first
    for data in (b"b", b"c", b"d", b"e"):
        keep_data_before_retry(tmp_path, "shop", PresentData(data))
    assert [file.read_bytes() for file in sorted(first.parent.iterdir())] == [b"a", b"e"]


def test_write_ahead_log_is_kept_and_deleted_with_its_database(tmp_path):
    first = keep_replaced_data(tmp_path, "shop", PresentData(b"a", wal=b"rows"))
    assert first.with_name(f"{first.name}-wal").read_bytes() == b"rows"
    for data in (b"a", b"b", b"c"):
        keep_replaced_data(tmp_path, "shop", PresentData(data))
    assert [file.read_bytes() for file in sorted(first.parent.iterdir())] == [b"a", b"b", b"c"]
