"""A wait for a backup record reads only after a change, and ends in time."""

from unittest.mock import Mock

from heroctl_core.services.backup_records.backup_records import Run
from heroctl_core.services.backup_records.notifications import RecordNotifier


def test_unchanged_records_are_read_once(replicator):
    read = Mock(return_value=None)
    assert RecordNotifier(replicator).read_until(read, bool, 0.02) is None
    assert read.call_count == 1


def test_changes_do_not_extend_the_timeout(catalogue, replicator):
    def read_and_change():
        count = len(catalogue.backups.runs())
        catalogue.backups._put_run(Run(count * 1000, 1, "n1", "m1"))
        return count

    assert RecordNotifier(replicator).read_until(read_and_change, bool, 0) == 0
