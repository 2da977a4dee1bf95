"""Tests for rewrapping an archive for other keys."""

from __future__ import annotations

import resource
import signal
import subprocess
import sys

import pytest

from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.errors import Damaged, FileFault, NoKey, UsageError, WrongKey
from heroctl_core.snapshot.archive import FileKeys, open_archive, outline, rewrap
from tests.harness.backups.archives import Workshop

NEW = BackupKey(bytes(32), source="new.key")


def test_only_the_new_key_opens_a_rewrapped_archive(workshop: Workshop) -> None:
    workshop.save()
    before = outline(workshop.target)
    with open_archive(workshop.target, [workshop.key]) as archive:
        old = {name: b"".join(chunks) for name, _, chunks in archive.members()}
    saved = rewrap(workshop.target, [NEW, workshop.key], [NEW])
    with open_archive(workshop.target, [NEW]) as archive:
        new = {name: b"".join(chunks) for name, _, chunks in archive.members()}
        assert list(archive.records("jobs")) == workshop.rows("jobs")
        assert saved is not None
        assert (saved.sha256, saved.manifest) == (archive.outline.sha256, before.manifest)
    assert {name for name in old if old[name] != new[name]} == {"keys.json", "SHA256SUMS", "SEAL"}
    with pytest.raises(WrongKey, match=NEW.key_id):
        open_archive(workshop.target, [workshop.key])


def test_rewrap_is_idempotent(workshop: Workshop) -> None:
    workshop.save()
    rewrap(workshop.target, [NEW, workshop.key], [NEW])
    before = workshop.target.stat()
    assert rewrap(workshop.target, [NEW, workshop.key], [NEW]) is None
    after = workshop.target.stat()  # Reading the file may have changed its access time.
    assert (after.st_ino, after.st_ctime_ns) == (before.st_ino, before.st_ctime_ns)


def test_rewrapping_back_gives_the_same_bytes(workshop: Workshop) -> None:
    """Copies at two destinations therefore stay equal when each is rewrapped."""
    workshop.save()
    first = workshop.target.read_bytes()
    for wrappers in ([NEW.recipient], [workshop.key]):
        rewrap(workshop.target, [NEW, workshop.key], wrappers)
    assert workshop.target.read_bytes() == first


def test_missing_key_is_named_and_nothing_changes(workshop: Workshop) -> None:
    workshop.save()
    before = workshop.target.read_bytes()
    with pytest.raises(WrongKey, match=rf"needs key {workshop.key.key_id}.*{NEW.key_id}"):
        rewrap(workshop.target, [NEW], [NEW])
    with pytest.raises(NoKey):
        rewrap(workshop.target, [], [])
    assert workshop.target.read_bytes() == before


def test_rewrap_for_no_key_is_refused(workshop: Workshop) -> None:
    workshop.save()
    with pytest.raises(NoKey):
        rewrap(workshop.target, [workshop.key], [])


def test_unencrypted_or_damaged_archive_is_not_rewrapped(workshop: Workshop) -> None:
    workshop.save(wrappers=[], unencrypted=True)
    with pytest.raises(UsageError, match="not encrypted"):
        rewrap(workshop.target, [workshop.key], [NEW])
    data = bytearray(workshop.target.read_bytes())
    data[-3000] ^= 1
    workshop.target.write_bytes(data)
    with pytest.raises(Damaged):
        rewrap(workshop.target, [workshop.key], [NEW])


def test_full_disk_keeps_the_old_archive(workshop: Workshop) -> None:
    workshop.save()
    before = workshop.target.read_bytes()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(before) // 2, limits[1]))
    try:
        with pytest.raises(FileFault):
            rewrap(workshop.target, [workshop.key], [NEW])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert workshop.target.read_bytes() == before
    assert not list(workshop.folder.glob("*.partial"))


KILLED = """
import os, signal, sys
from pathlib import Path
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.snapshot import archive

target, old, new, kill_at = sys.argv[1:]
calls = 0

def count(frame, event, argument):
    global calls
    if frame.f_code.co_filename.endswith(("writer.py", "atomic.py", "container.py")):
        calls += 1
        if calls == int(kill_at):
            os.kill(os.getpid(), signal.SIGKILL)

keys = [load_key_file(new), load_key_file(old)]
sys.setprofile(count)
archive.rewrap(target, keys, keys[:1])
sys.setprofile(None)
print(calls)
"""


@pytest.mark.process
def test_kill_at_any_step_leaves_a_complete_archive(workshop: Workshop) -> None:
    workshop.save()
    first = workshop.target.read_bytes()
    new = generate_key_file(workshop.folder / "new.key")

    def run(kill_at: int) -> subprocess.CompletedProcess[str]:
        workshop.target.write_bytes(first)
        paths = [workshop.target, workshop.folder / "backup.key", workshop.folder / "new.key"]
        command = [sys.executable, "-c", KILLED, *map(str, paths), str(kill_at)]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    steps = int(run(0).stdout)
    done = workshop.target.read_bytes()
    assert done != first
    found = set()
    for kill_at in (*range(1, steps, steps // 6), steps - 8, steps - 1):
        assert run(kill_at).returncode == -signal.SIGKILL
        found.add(workshop.target.read_bytes() == done)
        with open_archive(workshop.target, [workshop.key, new]) as archive:
            archive.verify()
        rewrap(workshop.target, [new, workshop.key], [new])
        assert workshop.target.read_bytes() == done
    assert found == {True, False}


def test_recipient_can_save_without_being_able_to_read(workshop: Workshop) -> None:
    saved = workshop.save(wrappers=[workshop.key.recipient])
    assert saved.sha256 == outline(workshop.target).sha256
    with pytest.raises(NoKey, match=workshop.key.key_id):
        open_archive(workshop.target, [])
    with open_archive(workshop.target, [workshop.key]) as archive:
        assert list(archive.records("secrets")) == workshop.rows("secrets")


def test_duplicate_key_is_wrapped_once(workshop: Workshop) -> None:
    """As key file and as recipient; readers refuse an archive that has an id twice."""
    workshop.save(wrappers=[workshop.key, NEW.recipient, workshop.key.recipient])
    assert outline(workshop.target).key_ids == (workshop.key.key_id, NEW.key_id)


def test_file_key_opens_only_its_own_archive(workshop: Workshop) -> None:
    workshop.save(file_key=bytes(32))
    with open_archive(workshop.target, [], file_keys=FileKeys.from_file_key(bytes(32))) as archive:
        archive.verify()
    with pytest.raises(WrongKey, match="another archive"):
        open_archive(workshop.target, [], file_keys=FileKeys.from_file_key(bytes(range(32))))
