"""Take a site through its days and its recovery, and apply the checks.

The checks are also the conditions that end a day, so only a failing day waits for a deadline.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from heroctl_core.base.threads.periodic import INTERVAL_S
from heroctl_core.raft.generations.lock_pause import LOCK_PAUSE_S

from . import checks, events
from .bounds import Sample
from .calendar import Day, SiteEvent
from .clients import SiteClients
from .observer import SiteObserver
from .site import AgingSite, SoakFailure


class SoakScenario:
    """A cluster with default settings, and its clients. Each method may raise SoakFailure."""

    def __init__(self, site: AgingSite) -> None:
        """Set up the cluster, and start its clients."""
        site.create_cluster(*site.bucket_options)
        self._site = site
        self._clients = SiteClients(site)
        self._observer = SiteObserver(site, self._clients)
        self._clients.start()
        with self._observer.connect() as client:
            site.advance_until(lambda: len(client.tasks.list()) == 2, "the tasks are registered")
        site.advance_until(site.bucket.list_sizes, "the first backup is stored")

    def run_day(self, day: Day) -> Sample:
        """Run and check one day, and return what the site uses at its end."""
        site = self._site
        clients = self._clients
        observer = self._observer
        events.begin_day(site, clients, day)
        if day.event is not SiteEvent.QUIET:
            clients.execute(f"work {day.number}")
        site.settle(lambda: checks.check_tasks(day, clients.list_task_runs()))
        site.settle(lambda: self._check_backups(day))
        site.settle(lambda: checks.check_changes(day, observer.read_lag_s()))
        if site.clock.now_s() < day.restore_test_s:
            self._wait_until_healthy(day)
            site.jump_to(day.restore_test_s - events.ELECTION_S)
        if day.is_new_month:
            site.settle(lambda: checks.check_restore_tests(day, observer.list_restore_tests()))
        self._wait_until_healthy(day)
        observer.check_logs(checks.list_explained_alerts(day))
        return observer.take_sample()

    def recover_from_disaster(self, days: Sequence[Day]) -> None:
        """Destroy the cluster after its last day, and check that the recovered one is complete."""
        site = self._site
        observer = self._observer
        last_day = days[-1]
        events.end_event(site, self._clients, last_day.event, last_day)
        site.advance_until(lambda: observer.read_lag_s() == 0, "the last changes are stored")
        site.run("n1", "backup", "verify")
        site.run("n1", "audit", "verify")
        observer.check_logs(checks.list_explained_alerts(last_day))

        old_keys = site.bucket.list_sizes().keys()
        events.destroy_and_recover(site)
        site.settle(lambda: checks.check_recovered_writes(days, observer.list_written_days()))
        site.advance_until(
            lambda: any(key.endswith(".tar.gz") for key in site.bucket.list_sizes() - old_keys),
            "the recovered cluster has stored a snapshot",
        )
        site.advance_until(observer.has_agent_reported, "the agent has reported its job")
        site.run("n1", "job", "resume", "--all")
        site.jump_to(site.clock.now_s() + LOCK_PAUSE_S)
        # The clients must continue with their old tokens and CA file.
        self._clients.execute(f"work {last_day.number + 1}")
        site.advance(INTERVAL_S)  # Each node evaluates its alerts once more.
        calm_day = replace(last_day, event=None, previous_event=None)
        explained = checks.AFTER_THE_RECOVERY | checks.list_explained_alerts(calm_day)
        if checks.have_most_snapshots_expired(last_day, site.bucket.list_upload_times()):
            self._confirm_deletions(last_day)
            explained |= {"retention_blocked"}
        self._wait_until_healthy(calm_day)
        observer.check_logs(explained)

    def _confirm_deletions(self, day: Day) -> None:
        """Require the alert about the snapshots from before the long stop, and follow its advice.

        The lost cluster waited quietly, because it had recorded the stop. Backups do not contain
        that record, so the recovered cluster cannot distinguish the stop from a wrong clock.
        """
        site = self._site
        site.advance_until(
            lambda: "retention_blocked" in self._observer.read_alerts(), "retention_blocked fires"
        )
        site.run("n1", "snapshot", "prune", "--yes")
        if checks.have_most_snapshots_expired(day, site.bucket.list_upload_times()):
            raise SoakFailure("the confirmed prune has kept the expired snapshots")

    def _check_backups(self, day: Day) -> list[str]:
        status = self._observer.read_backups()
        upload_times = self._site.bucket.list_upload_times()
        return [
            *checks.check_backup(day, status["snapshots"], upload_times),
            *checks.check_retention_pass(day, status["retention"]),
            *checks.check_retention(day, upload_times),
        ]

    def _wait_until_healthy(self, day: Day) -> None:
        self._site.settle(lambda: checks.check_active_alerts(day, self._observer.read_alerts()))
        self._site.settle(lambda: checks.check_warnings(day.event, self._observer.list_warnings()))
