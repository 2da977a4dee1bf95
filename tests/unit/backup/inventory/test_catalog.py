"""The catalog does not take a fault of this machine for a property of the backups."""

import errno
from unittest.mock import Mock

import pytest

from heroctl_core.backup.inventory.catalog import Catalog, Location
from heroctl_core.errors import HeroctlError
from tests.harness.backups.shop_backups import Shop, outline_of
from tests.harness.in_memory.memory_storage import MemoryStorage


def test_local_error_while_reading_a_manifest_does_not_hide_the_snapshot(tmp_path, monkeypatch):
    far = MemoryStorage("far")
    Shop(tmp_path).put(far, outline_of(0))
    error = OSError(errno.EMFILE, "Too many open files")
    monkeypatch.setattr(far, "read_start", Mock(side_effect=error))
    with pytest.raises(HeroctlError, match="Too many open files"):
        list(Catalog([Location(far)], "shop", ()).snapshots)
