"""Take the embedded service through its days and the loss of all disks, and apply the checks."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from itertools import cycle
from typing import Final

from heroctl_core import Client
from heroctl_core.limits import MIB
from heroctl_core.raft.generations.lock_pause import LOCK_PAUSE_S

from .. import checks as cluster_checks
from ..calendar import Day, SiteEvent
from ..observer import ClusterObserver
from ..site import SoakFailure, describe_failure
from . import checks, workload
from .calendar import BackupMishap, Deploy, ServiceDay
from .memory import measure_allocated_bytes
from .results import ServiceSample
from .site import VOLUME_MIB, EmbeddedSite

_LAST_RUN: Final = "invoices/last-run"  # The README's task writes this setting.
_HANDOVER_S: Final = 6  # A jump ends this early, for its election and a leader transfer.
_NOTICE_S: Final = 600  # A deleted backup is noticed within this time.
_OVER_AN_HOUR_S: Final = 4000  # Alerts about copies begin or end after an hour.


class EmbeddedScenario:
    """The life of the README's program. Each method may raise SoakFailure."""

    def __init__(self, site: EmbeddedSite) -> None:
        self._site = site
        self._observer = ClusterObserver(site)
        self._rows: dict[str, str] = {}
        self._leaders = cycle(site.nodes)
        self._leader = next(self._leaders)
        self._backup_count = 0
        self.log_problems: list[str] = []  # These fail the run, but need not end it.

    def set_up(self) -> None:
        """Start the members, and import the state."""
        self._start_cluster()
        self._site.advance_until(partial(self._find_newest, ".tar.gz"), "a backup is stored")
        self._write(workload.build_initial_rows() | workload.build_daily_rows(0))

    def run_day(self, day: ServiceDay) -> None:
        """Run and check one day."""
        site = self._site
        observer = self._observer
        if day.deploy:
            self._deploy(day.deploy)
        site.take_sent_alerts()
        site.bucket.is_down = day.mishap is BackupMishap.BLOCKED
        self._jump_to(day.backup_s)
        site.settle(lambda: self._check_task(day))
        if site.bucket.is_down:
            self._sit_out_outage(day)
        site.settle(lambda: self._check_backups(day))
        self._report_backup_by_another_member()
        self._backup_count += 1
        site.settle(lambda: cluster_checks.check_changes(day, observer.read_lag_s()))
        self._write(workload.build_daily_rows(day.number))
        if day.mishap is BackupMishap.SNAPSHOT_DELETED:
            self._lose_snapshot(day)
        elif day.mishap is BackupMishap.SEGMENT_DELETED:
            self._lose_segment()
        if day.is_new_month:
            self._jump_to(day.restore_test_s)
        site.settle(lambda: cluster_checks.check_restore_tests(day, observer.list_restore_tests()))
        site.settle(lambda: checks.check_remaining_alerts(day, observer.read_alerts()))
        site.settle(observer.list_warnings)
        try:
            observer.check_logs(checks.list_caused_alerts(day))
        except SoakFailure as error:
            self.log_problems += describe_failure(f"day {day.number}", error)

    def recover_from_disaster(self, last_day: ServiceDay, next_day: ServiceDay) -> None:
        """Kill the members and delete their disks. They must recover, and run for another day."""
        site = self._site
        self._wait_until_uploaded()
        site.kill()
        for name in site.nodes:
            site.destroy(name)
        self._backup_count = 0
        self._start_cluster()
        self._check_rows()
        site.advance(LOCK_PAUSE_S)
        self._observer.check_logs({"key_not_copied", *checks.list_lasting_alerts(last_day)})
        self.run_day(next_day)

    def take_sample(self, stage: str) -> ServiceSample:
        """Measure the members. The peak counts since the previous call."""
        site = self._site
        needed_bytes = site.status(self._leader).get("memory_needed_bytes")
        if needed_bytes is None:
            raise SoakFailure("the status does not say how much memory a member needs")
        return ServiceSample(
            stage=stage,
            leader=self._leader,
            backup_count=self._backup_count,
            allocated_bytes={
                name: measure_allocated_bytes(node.process.pid)
                for name, node in site.nodes.items()
                if node.process
            },
            peak_bytes=site.memory.take_peak_bytes(),
            needed_bytes=needed_bytes,
            free_bytes=min(shutil.disk_usage(node.data_dir).free for node in site.machines),
        )

    def _start_cluster(self) -> None:
        """Start all members, and confirm the key, as the manual asks after a setup or recovery."""
        site = self._site
        site.start()
        site.wait_for_voters()
        site.run(self._leader, "key", "confirm", site.kit)

    def _deploy(self, deploy: Deploy) -> None:
        """Replace one member at a time. Another one leads afterwards."""
        site = self._site
        for name in site.nodes:
            site.stop_cleanly(name)
            if deploy is Deploy.WITHOUT_DISKS:
                site.destroy(name)
            site.start(name)
            site.wait_for_voters()
        self._leader = next(self._leaders)
        self._backup_count = 0
        site.settle(self._observer.list_warnings)

    def _jump_to(self, time_s: float) -> None:
        """Jump to just before a time, and undo the election that the jump causes.

        A real leader stays for months. Daily elections would spread the backups over all members,
        and hide what they do to the memory and the volume of one.
        """
        site = self._site
        site.jump_to(time_s - _HANDOVER_S)
        site.advance(1)
        site.move_leadership(self._leader)

    def _skip(self, seconds: float) -> None:
        self._jump_to(self._site.clock.now_s() + seconds)

    def _sit_out_outage(self, day: Day) -> None:
        """Keep the bucket down until the snapshot is saved and Slack has been told."""
        outage = replace(day, event=SiteEvent.BUCKET_OUTAGE)
        read_backups = self._observer.read_backups
        self._site.settle(
            lambda: cluster_checks.check_backup(outage, read_backups()["snapshots"], stored=())
        )
        self._skip(_OVER_AN_HOUR_S)
        self._wait_for_slack("copy_failed")
        self._site.bucket.is_down = False
        self._skip(_OVER_AN_HOUR_S)

    def _lose_snapshot(self, day: Day) -> None:
        """Delete the newest snapshot. The leader must upload its own copy again."""
        site = self._site
        key = self._delete_newest(".tar.gz")
        site.advance_until(lambda: key in site.bucket.list_sizes(), f"{key} is repaired")
        self._wait_for_slack("copy_failed")
        self._skip(_OVER_AN_HOUR_S)
        site.settle(lambda: self._check_backups(day))

    def _lose_segment(self) -> None:
        """Delete the newest segment. It has no other copy, so a new snapshot must follow."""
        old_key = self._find_newest(".tar.gz")
        self._delete_newest(".piece")
        self._site.advance_until(
            lambda: self._find_newest(".tar.gz") != old_key, "a snapshot follows the lost segment"
        )
        self._wait_for_slack("revisions_lost")

    def _delete_newest(self, suffix: str) -> str:
        """Delete an object, skip the time until it must be noticed, and return its key."""
        # A flush also records the upload. Without that record, the leader after the jump would
        # simply upload a deleted segment's changes again.
        with self._connect() as client:
            self._site.advance_until(lambda: [client.backups.flush()], "the changes are flushed")
        self._wait_until_uploaded()
        key = self._find_newest(suffix)
        assert key is not None
        self._site.bucket.delete(key)
        self._skip(_NOTICE_S)
        return key

    def _wait_for_slack(self, alert: str) -> None:
        site = self._site
        site.advance_until(lambda: alert in site.take_sent_alerts(), f"Slack receives {alert}")

    def _wait_until_uploaded(self) -> None:
        self._site.advance(2)  # The leader updates the lag once a second.
        self._site.advance_until(lambda: self._observer.read_lag_s() == 0, "all changes are stored")

    def _find_newest(self, suffix: str) -> str | None:
        times = self._site.bucket.list_upload_times()
        keys = [key for key in times if key.endswith(suffix)]
        return max(keys, key=times.__getitem__, default=None)

    def _write(self, rows: Mapping[str, str]) -> None:
        with self._connect() as client:
            for name, value in rows.items():
                put = partial(client.settings.put, name, value)
                self._site.advance_until(put, f"{name} is written")
        self._rows |= rows

    def _connect(self) -> Client:
        return self._site.nodes[self._leader].client()

    def _check_task(self, day: Day) -> list[str]:
        with self._connect() as client:
            setting = client.settings.get(_LAST_RUN)
        return checks.check_task_run(day, setting.value, setting.version)

    def _check_backups(self, day: Day) -> list[str]:
        bucket = self._site.bucket
        status = self._observer.read_backups()
        upload_times = bucket.list_upload_times()
        snapshot_bytes = bucket.list_sizes().get(self._find_newest(".tar.gz") or "", 0)
        return [
            *cluster_checks.check_backup(day, status["snapshots"], upload_times),
            *cluster_checks.check_retention_pass(day, status["retention"]),
            *cluster_checks.check_expiry(day, upload_times),
            *checks.check_volume_size(VOLUME_MIB * MIB, snapshot_bytes),
        ]

    def _report_backup_by_another_member(self) -> None:
        """Show a day on which the handover was late, so that the leader's count is too high."""
        name = (self._find_newest(".tar.gz") or "none").rpartition("/")[2]
        if not (self._site.nodes[self._leader].data_dir / "backups" / name).exists():
            print(f"another member than {self._leader} took {name}", flush=True)

    def _check_rows(self) -> None:
        for machine in self._site.machines:
            with machine.client() as client:
                stored = {row.name: row.value for row in client.settings.list(workload.PREFIX)}
            if problems := checks.check_rows(self._rows, stored):
                raise SoakFailure(*problems)
