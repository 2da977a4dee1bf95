"""A flush on a restored cluster that has not been confirmed yet."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane, generate_key_file, restore
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import PartialCopy


def test_flush_and_close_name_the_missing_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("heroctl_core.backup.continuous.flush.FLUSH_TIMEOUT_S", 0.2)
    generate_key_file("key")
    Path("far").mkdir()
    with ControlPlane.open(data_dir="old", key_file="key") as cp:
        cp.snapshot.save("now.tar.gz")
    restore("now.tar.gz", data_dir="new", key_file="key", confirm_cluster="heroctl")
    member: dict[str, Any] = {"listen": f"127.0.0.1:{find_free_ports(1)[0]}", "backup": "far"}
    with ControlPlane.open(data_dir="new", key_file="key", **member) as cp:
        cp.settings.put("a", 1)
        for upload in (cp.backups.flush, cp.close):
            with pytest.raises(PartialCopy) as caught:
                upload()
            assert "UNCONFIRMED: backups are on hold" in str(caught.value.hint)
            assert str(caught.value.hint).endswith("heroctl cluster resume --others-destroyed")
