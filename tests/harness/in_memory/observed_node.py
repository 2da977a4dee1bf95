"""An in-memory node whose alert facts a test gathers."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.alerts.observer import Observer
from heroctl_core.alerts.rules import evaluate_rules
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.model import Backup, Storage
from heroctl_core.config.model import RestoreTest as Monthly
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.catalogue import Catalogue
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.samples.alert_facts import NOW_MS

PLAN = Backup(
    enabled=True,
    encryption_key_file=(Path("/etc/heroctl/backup.key"),),
    storage=(Storage("local", "far"),),
    test_restore=Monthly(enabled=True),
)


class ObservedNode:
    """An in-memory node with its observer."""

    def __init__(self, folder: Path) -> None:
        self.clock = ManualClock(time_ms=NOW_MS)
        self.replicator = InMemoryReplicator(self.clock)
        keyring = Keyring.create()
        self.catalogue = Catalogue(self.replicator, lambda: keyring)
        self.backups, self.tasks = self.catalogue.backups, self.catalogue.tasks
        self.plan = PLAN
        self.began_ms: int | None = NOW_MS
        self.observer = Observer(
            node="n1",
            data_dir=folder,
            replicator=self.replicator,
            since_ms=lambda: self.began_ms,
            certificates=lambda: {"n1.crt": NOW_MS + 1000 * DAY_MS},
            plan=lambda: self.plan,
            records=self.backups,
            uncopied_key=lambda: None,
            uptime_s=self.clock.monotonic_s,
            lag_s=lambda: {"far": 7.5},
            repaired=dict,
            scheduled=self.tasks,
            job_statuses=self.catalogue.jobs._list_managed_statuses,
            count_refusals=lambda: 0,
            key_problem=lambda: None,
            key_file_problem=lambda: None,
            agent_warnings=lambda _now_ms: {},
            renewals=dict,
            tokens=tuple,
            token_time_ms=lambda: 0,
            usage=tuple,
            recovery=lambda: None,
            hook_problems=dict,
            is_from_arguments=False,
        )

    def facts(self) -> AlertFacts:
        found = self.observer.gather_facts({})
        assert found is not None
        return replace(found, disk=(1, 1))

    def names_after(self, milliseconds: int) -> set[str]:
        """Advance the clock and return the names of the active alerts."""
        self.clock.advance(milliseconds / 1000)
        return {alert.name for alert in evaluate_rules(self.facts())}
