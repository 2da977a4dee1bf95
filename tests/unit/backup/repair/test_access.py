"""A snapshot whose first byte can be read may still be unusable."""

import pytest

from heroctl_core.backup.repair.access import check_snapshot_is_readable
from heroctl_core.errors import StorageError
from tests.harness.backups.shop_backups import Shop
from tests.harness.in_memory.memory_storage import MemoryStorage


def test_truncated_snapshot_fails_the_check(tmp_path):
    shop = Shop(tmp_path)
    far = MemoryStorage("far")
    shop.fill(far, [0])
    [archive] = shop.backups.archives()
    far.damage(archive.name, b"half")
    with pytest.raises(StorageError, match="has 4 bytes instead of 1000"):
        check_snapshot_is_readable(far, archive, {archive.name: 4})
