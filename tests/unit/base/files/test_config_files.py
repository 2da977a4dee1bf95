"""Writing, checking and reloading the configuration file of another program."""

from __future__ import annotations

import os
import stat
import struct
from pathlib import Path

import pytest

from heroctl_core import HeroctlError, UsageError
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.files.config_files import ConfigFile, run_command


def fail(*_: object) -> None:
    raise HeroctlError("failed")


def test_mode_and_owner_are_given_or_preserved(tmp_path: Path) -> None:
    path = tmp_path / "app.conf"
    assert ConfigFile(path).write(b"1") and stat.S_IMODE(path.stat().st_mode) == 0o600
    owner = (1, 2) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    given = ConfigFile(path, mode=0o640, owner=owner)
    assert given.write(b"1") and not given.write(b"1")
    assert not ConfigFile(path).write(b"1") and ConfigFile(path).write(b"2")
    status = path.stat()
    assert (stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid) == (0o640, *owner)


def build_reader_acl() -> bytes:
    """Return the ACL that `setfacl -m u:33:r` gives a file with mode 600."""
    entries = [(1, 6, -1), (2, 4, 33), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def test_reader_with_an_acl_entry_keeps_its_access(tmp_path: Path) -> None:
    acl = build_reader_acl()
    (path := tmp_path / "app.conf").touch()
    os.setxattr(path, "system.posix_acl_access", acl)
    assert ConfigFile(path).write(b"1")
    assert os.getxattr(path, "system.posix_acl_access") == acl
    assert ConfigFile(path, mode=0o600).write(b"1") and stat.S_IMODE(path.stat().st_mode) == 0o600


def test_replaced_file_gains_no_reader_from_its_directory(tmp_path: Path) -> None:
    (path := tmp_path / "app.conf").touch()
    path.chmod(0o640)
    os.setxattr(tmp_path, "system.posix_acl_default", build_reader_acl())
    assert ConfigFile(path).write(b"1") and stat.S_IMODE(path.stat().st_mode) == 0o640
    assert "system.posix_acl_access" not in os.listxattr(path)


def test_failed_check_keeps_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / "app.conf"
    seen = list[bytes]()
    ConfigFile(path, check=lambda new: seen.append(new.read_bytes())).write(b"1")
    with pytest.raises(HeroctlError):
        ConfigFile(path, check=fail, reload=fail).write(b"2")
    assert (seen, path.read_bytes(), list(tmp_path.iterdir())) == ([b"1"], b"1", [path])


def test_failed_reload_is_repeated_by_the_next_run(tmp_path: Path) -> None:
    path = tmp_path / "app.conf"
    reloads = list[int]()
    first = ConfigFile(path, reload=fail)
    first.write(b"1")
    with pytest.raises(HeroctlError):
        first.reload_if_due()
    for run in range(2):
        later = ConfigFile(path, reload=lambda run=run: reloads.append(run))
        assert not later.write(b"1")
        later.reload_if_due()
    assert reloads == [0]


def test_links_are_never_replaced(tmp_path: Path) -> None:
    link = tmp_path / "link"
    stream = tmp_path / "stream"
    target = tmp_path / "target"
    link.symlink_to("target")
    ConfigFile(link).write(b"1")
    with target.open("ab") as file:
        stream.symlink_to(f"/dev/fd/{file.fileno()}")
        for write in (ConfigFile(stream).write, lambda data: write_atomic(stream, data)):
            with pytest.raises(UsageError, match="not a regular file"):
                write(b"2")
    assert link.is_symlink() and stream.is_symlink() and target.read_bytes() == b"1"


@pytest.mark.process
def test_command_reports_its_output_and_times_out() -> None:
    with pytest.raises(HeroctlError, match="sh exited with code 3: why"):
        run_command(["sh", "-c", "echo why >&2; exit 3"], timeout_s=60)
    like_caddy = """echo '{"level":"info"}'; echo Error: why; exit 1"""
    with pytest.raises(HeroctlError, match=r"sh exited with code 1: why$"):
        run_command(["sh", "-c", like_caddy], timeout_s=60)
    with pytest.raises(HeroctlError, match="did not finish within"):
        run_command(["sh", "-c", "sleep 600; true"], timeout_s=0.1)
