"""The record of a cluster with the same name, over whose backups this one started empty.

An empty node refuses to found a cluster beside such backups, so that takes a destination which
showed none at the first start, as with a mistyped prefix or a disk that was not mounted. The record
applies until an operator decides, with a restore or with `--accept-older`. See
backup/conflicts/timeline_monitor.py for the detection.
"""

from __future__ import annotations

from typing import Final

from ...base.clock import rfc3339
from ...base.deferred import dataclass
from ...base.formatting import shell_quote
from .backup_store import Backups
from .collisions import ACCEPT_COMMAND
from .declarations import EARLIER_CLUSTER, REPLACES
from .record_types import EarlierClusterRecord

WARNING_PREFIX: Final = "this started as a new, empty cluster"
KEEP_NEW_CLUSTER: Final = (
    f"if you want the new cluster instead of the earlier one, end these warnings: {ACCEPT_COMMAND}"
)


@dataclass(frozen=True, slots=True)
class EarlierCluster:
    """The name and id of the earlier cluster, and the time of its newest backup."""

    name: str
    cluster_id: str
    stored_ms: int

    def format_restore_command(self) -> str:
        """Return the command that restores its latest state into the new cluster."""
        return (
            "heroctl snapshot restore --latest --online "
            f"--confirm-cluster {shell_quote(self.cluster_id)}"
        )

    def format_warning(self) -> str:
        """Return the warning for the new cluster. It ends with the restore command."""
        return (
            f"{WARNING_PREFIX}, but there are backups of cluster {self.name}, the newest from "
            f"{rfc3339(self.stored_ms)}. If that cluster was lost, restore it: "
            f"{self.format_restore_command()}"
        )


def has_original_history(backups: Backups, epoch: int) -> bool:
    """Return whether the cluster has had neither a restore nor `--accept-older`."""
    return epoch == 1 and REPLACES.read(backups) is None


def read_earlier_cluster(backups: Backups, epoch: int) -> EarlierCluster | None:
    """Return the earlier cluster, or None if there is none or an operator has decided."""
    record = EARLIER_CLUSTER.read(backups)
    if record is None or not has_original_history(backups, epoch):
        return None
    return EarlierCluster(record["name"], record["cluster_id"], record["stored_ms"])


def record_earlier_cluster(backups: Backups, earlier: EarlierCluster | None) -> None:
    """Replicate the record, or delete it for None."""
    if earlier is None:
        EARLIER_CLUSTER.delete(backups)
    else:
        record = EarlierClusterRecord(
            name=earlier.name, cluster_id=earlier.cluster_id, stored_ms=earlier.stored_ms
        )
        EARLIER_CLUSTER.write(backups, record)
