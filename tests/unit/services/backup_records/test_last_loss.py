"""Only a recovery that has lost nothing may skip the older generations."""

import pytest

from heroctl_core.services.backup_records.declarations import ORIGIN
from heroctl_core.services.backup_records.last_loss import follows_final_sign


@pytest.mark.parametrize(("clean_stops", "expected"), [(0, False), (1, True)])
def test_only_a_recovery_after_a_clean_stop_follows_a_final_sign(
    catalogue, replicator, clean_stops, expected
):
    assert not follows_final_sign(replicator.machine)
    epoch = replicator.machine.epoch
    origin = {"epoch": epoch, "intact_epoch": epoch - clean_stops, "lost_until_ms": 0}
    ORIGIN.write(catalogue.backups, origin)
    assert follows_final_sign(replicator.machine) is expected
