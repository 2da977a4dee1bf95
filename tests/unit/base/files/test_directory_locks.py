"""The data directory lock, and detection of network file systems."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core.base.files.directory_locks import lock_dir, require_local_disk
from heroctl_core.base.files.mounts import NETWORK_FILE_SYSTEMS, find_mounted_file_system
from heroctl_core.errors import Busy, FileFault

HOLDER = """
import sys
from heroctl_core.base.files.directory_locks import lock_dir
lock = lock_dir(sys.argv[1])
print("locked", flush=True)
sys.stdin.read()
"""

MOUNTS = """\
/dev/vda / ext4 rw 0 0
proc /proc proc rw 0 0
server:/x /srv nfs4 rw 0 0
/dev/vdb /srv/fast xfs rw 0 0
me@host: /home/me/far fuse.sshfs rw 0 0
/dev/vdc /with\\040space ext4 rw 0 0
//server/x /with\\040space/share cifs rw 0 0
/dev/vdd /twice ext4 rw 0 0
share /twice 9p rw 0 0
broken
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/", "ext4"),
        ("/var/lib/heroctl", "ext4"),
        ("/srv", "nfs4"),
        ("/srv/heroctl", "nfs4"),
        ("/srv/fast/heroctl", "xfs"),
        ("/srv/faster", "nfs4"),
        ("/home/me/far/x", "fuse.sshfs"),
        ("/home/me/farther", "ext4"),
        ("/with space/x", "ext4"),
        ("/with space/share/x", "cifs"),
        ("/twice/x", "9p"),
    ],
)
def test_deepest_and_latest_mount_determines_the_file_system(path: str, kind: str) -> None:
    assert find_mounted_file_system(Path(path), MOUNTS) == kind


def test_network_file_systems_are_recognized() -> None:
    assert {"nfs", "nfs4", "cifs", "smb3", "9p", "fuse.sshfs"} <= NETWORK_FILE_SYSTEMS
    assert not {"ext4", "xfs", "btrfs", "zfs", "tmpfs", "overlay"} & NETWORK_FILE_SYSTEMS


def test_directory_on_a_local_disk_can_be_locked(tmp_path: Path) -> None:
    require_local_disk(tmp_path)
    with lock_dir(tmp_path):
        assert (tmp_path / "lock").read_text().startswith(f"{os.getpid()} ")


def test_busy_error_names_the_holding_process(tmp_path: Path) -> None:
    with lock_dir(tmp_path), pytest.raises(Busy, match=rf"this process \(pid {os.getpid()}\)"):
        lock_dir(tmp_path)
    lock_dir(tmp_path).release()


def test_second_release_does_not_affect_the_next_holder(tmp_path: Path) -> None:
    first = lock_dir(tmp_path)
    first.release()
    with lock_dir(tmp_path):
        first.release()
        with pytest.raises(Busy):
            lock_dir(tmp_path)


@pytest.mark.process
def test_killed_process_releases_its_lock(tmp_path: Path) -> None:
    arguments = [sys.executable, "-c", HOLDER, str(tmp_path)]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"locked\n"
        with pytest.raises(Busy, match=f"pid {process.pid}"):
            lock_dir(tmp_path)
        process.send_signal(signal.SIGKILL)
        process.wait()
    lock_dir(tmp_path).release()


@pytest.mark.process
def test_holder_started_with_python_m_is_named_by_its_package(tmp_path: Path) -> None:
    package = tmp_path / "service"
    package.mkdir()
    (package / "__main__.py").write_text(HOLDER)
    (tmp_path / "data").mkdir()
    arguments = [sys.executable, "-m", "service", str(tmp_path / "data")]
    with subprocess.Popen(
        arguments, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"locked\n"
        with pytest.raises(Busy, match=rf"in use by service \(pid {process.pid}\)"):
            lock_dir(tmp_path / "data")
        process.kill()


def test_missing_directory_cannot_be_locked(tmp_path: Path) -> None:
    with pytest.raises(FileFault, match="missing/lock"):
        lock_dir(tmp_path / "missing")


def test_symlinked_lock_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "lock").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(FileFault):
        lock_dir(tmp_path)
    assert not (tmp_path / "elsewhere").exists()
