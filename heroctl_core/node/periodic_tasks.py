"""Choose the tasks that a node runs periodically."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ..base.interpreter import MemoryReleaser
from ..base.threads.periodic import INTERVAL_S, PeriodicRunner, PeriodicTask, skip_while_paused
from ..config.model import Config
from ..services.backup_records.active_leader import is_active_leader
from ..services.maintenance import CatalogueMaintenance
from .backups.full_disk import FullDiskHandover
from .monitoring.self_metrics import NodeMetricsRecorder
from .parts import NodeParts


def build_periodic_tasks(
    node: NodeParts, get_config: Callable[[], Config], more_tasks: Sequence[PeriodicTask]
) -> PeriodicRunner:
    """Build the periodic tasks, with an interval short enough to detect a lost node in time."""

    def get_silence_s() -> float:
        return get_config().limits.node_silence_s

    maintenance = CatalogueMaintenance(node.runtime, node.catalogue, get_silence_s)
    self_metrics = NodeMetricsRecorder(
        get_config().node.name,
        node.data_dir.path,
        node.runtime,
        node.catalogue.metrics,
        node.backup_health.get_lag_s,
    )
    tasks: list[PeriodicTask] = [
        maintenance.record_metrics,
        self_metrics.record,
        node.catalogue.restores.abort_abandoned_restore,
        *skip_while_paused(
            lambda: node.runtime.machine.is_paused,
            maintenance.update_nodes,
            maintenance.expire_metrics,
            maintenance.expire_tokens,
            node.backups.begin_restore_test,
            FullDiskHandover(node).hand_over_if_needed,
        ),
        node.backups.move_markers.retry_if_due,
        node.backup_health.refresh_cache,
        node.backup_config.publish_digest,
        node.file_reporter.publish,
        MemoryReleaser(lambda: node.runtime.machine.active_restore is not None).release_if_due,
        *more_tasks,
    ]
    if node.credentials is not None:
        tasks.append(node.credentials.refresh)
    return PeriodicRunner(*tasks, every_s=lambda: min(INTERVAL_S, get_silence_s() / 4))


def expire_before_closing(node: NodeParts) -> None:
    """Delete a sole node's old metrics and tokens, because a script ends before the first round."""
    if len(node.runtime.status().members) == 1 and is_active_leader(node.runtime):
        maintenance = CatalogueMaintenance(node.runtime, node.catalogue)
        PeriodicRunner(maintenance.expire_metrics, maintenance.expire_tokens).run_all()
