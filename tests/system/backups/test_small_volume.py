"""A node whose volume has filled during an outage makes room once its destination returns."""

import os

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.backup.runs import scheduler, upload
from heroctl_core.errors import HeroctlError, PartialCopy
from heroctl_core.limits import MIB
from tests.harness.injectors.small_disk import SmallDisk
from tests.harness.polling import wait

pytestmark = pytest.mark.system


@pytest.fixture
def volume(tmp_path):
    disk = SmallDisk(tmp_path / "volume", 70)
    disk.mount()
    yield disk
    disk.unmount()


def test_sole_node_with_a_full_log_uploads_and_accepts_writes_again(tmp_path, volume, monkeypatch):
    monkeypatch.setattr(scheduler, "_RETRY_S", 0.1)
    monkeypatch.setattr(upload, "retry_after_ms", lambda _: 100)
    generate_key_file(key := tmp_path / "key")
    (far := tmp_path / "far").mkdir()
    data_dir = volume.directory / "state"
    backup = {"storage": str(far), "continuous": {"writes_wait": False}}
    with ControlPlane.open(data_dir=data_dir, key_file=key, backup=backup, recover=True) as plane:
        unmounted = far.rename(tmp_path / "unmounted")
        for number in range(40):
            plane.settings.put(f"row/{number}", os.urandom(90_000).hex())
        for _ in range(3):
            with pytest.raises(PartialCopy):
                plane.backups.run()
        taken = {path.name for path in data_dir.glob("backups/*.tar.gz")}
        volume.fill(leave_bytes=14 * MIB)
        with pytest.raises(HeroctlError, match="no space"):
            for number in range(300):
                plane.settings.put("large", f"{number}{'x' * 180_000}")

        member = plane._wiring.sign_writer._node
        assert member.give_way("a successor"), "it would upload beside a successor"
        unmounted.rename(far)

        wait(lambda: plane.settings.put("again", 1))
        assert taken <= {path.name for path in [*far.iterdir(), *data_dir.glob("backups/*")]}

        def has_true_records():
            files = {path.name for path in data_dir.glob("backups/*.tar.gz")}
            local = f"local@{plane.status().node}"
            return files == {each.name for each in plane.backups.archives() if local in each.copies}

        wait(has_true_records)
