"""The results of `cp.backups` have their types, on a node and on a client."""

from typing import assert_type

from heroctl_core import BackupResult, BackupStatus, Cluster, ClusterPosition, RestoreTest


def use_backups(cp: Cluster) -> None:
    assert_type(cp.backups.run(), BackupResult)
    assert_type(cp.backups.status(), BackupStatus)
    assert_type(cp.backups.flush(), ClusterPosition)
    assert_type(cp.backups.test(), RestoreTest)
