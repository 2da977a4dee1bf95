"""Each check of the embedded soak test passes a healthy service, and fails for its fault."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from dataclasses import replace

import pytest

from heroctl_core.raft.consensus.compaction import DUMP_AFTER_BYTES
from tests.harness.leader_stalls import StallResult
from tests.harness.soak.embedded import checks, results, workload
from tests.harness.soak.embedded.calendar import BackupMishap, Deploy, plan_service_days
from tests.harness.soak.embedded.memory import PeakMemoryMonitor
from tests.harness.soak.embedded.results import ServiceSample
from tests.harness.soak.site import START

DAYS = plan_service_days(START, 400)
SAMPLE = ServiceSample("day", "n1", 0, {"n1": 1}, peak_bytes=240, needed_bytes=240, free_bytes=0)


def make_samples(sizes: list[int]) -> list[ServiceSample]:
    return [
        replace(SAMPLE, backup_count=count, allocated_bytes={"n1": size, "n2": 500})
        for count, size in enumerate(sizes, 1)
    ]


def test_last_deploy_is_followed_by_200_backups() -> None:
    assert {day.deploy for day in DAYS} == {None, *Deploy}
    assert [day for day in DAYS if day.deploy][-1] == DAYS[-200]


def test_every_month_has_a_mishap_and_a_restore_test() -> None:
    months = [day.midnight.month for day in DAYS if day.is_new_month]
    assert len(months) == 13
    assert [day.midnight.month for day in DAYS if day.mishap] == months
    assert {day.mishap for day in DAYS[-200:]} == {None, *BackupMishap}


def test_writes_of_200_days_cause_several_raft_snapshots() -> None:
    assert 200 * sum(map(len, workload.build_daily_rows(1).values())) > 2 * DUMP_AFTER_BYTES


def test_alerts_are_explained_only_on_the_day_of_their_cause() -> None:
    for day in DAYS[1:]:
        caused = checks.list_caused_alerts(day)
        assert ("copy_failed" in caused) == (day.mishap not in (None, BackupMishap.SEGMENT_DELETED))
        assert ("member_joined" in caused) == (day.deploy is Deploy.WITHOUT_DISKS)
        assert not caused & {"disk_nearly_full", "copy_missing", "backup_failed", "task_failed"}


def test_only_lost_revisions_may_stay_reported_and_only_for_the_recovery_window() -> None:
    def list_allowing_days(alert: str) -> list[int]:
        return [d.number for d in DAYS[:90] if not checks.check_remaining_alerts(d, {alert: ""})]

    assert list_allowing_days("revisions_lost") == list(range(28, 37))
    assert list_allowing_days("copy_failed") == []


def test_task_must_run_once_a_day() -> None:
    assert not checks.check_task_run(DAYS[1], "2031-02-26 03:00:00+00:00", 2)
    assert checks.check_task_run(DAYS[1], "2031-02-25 03:00:00+00:00", 2)
    assert checks.check_task_run(DAYS[1], "2031-02-26 03:00:00+00:00", 3)


def test_volume_must_be_too_small_for_30_snapshots() -> None:
    assert not checks.check_volume_size(299, 10)
    assert checks.check_volume_size(300, 10)


@pytest.mark.parametrize("stored", [{}, {"a": "old"}, {"a": "new", "b": "new"}])
def test_recovery_must_return_exactly_the_written_rows(stored: dict[str, str]) -> None:
    assert not checks.check_rows({"a": "new"}, {"a": "new"})
    assert checks.check_rows({"a": "new"}, stored)


def test_any_problem_fails_the_run() -> None:
    assert results.judge_operation([]).is_met
    assert results.judge_operation(["day 3: the task was missed"]).is_met is False


def test_peak_of_every_stage_must_be_within_its_sizing_rule() -> None:
    too_high = replace(SAMPLE, peak_bytes=201, needed_bytes=200)
    assert results.judge_peak([SAMPLE]).is_met
    assert results.judge_peak([SAMPLE, too_high, SAMPLE]).is_met is False


@pytest.mark.parametrize(("last_size", "is_met"), [(125, True), (126, False)])
def test_growth_is_measured_within_one_process(last_size: int, is_met: bool) -> None:
    longest = make_samples([50] * 9 + [100] + [110] * 189 + [last_size])
    samples = make_samples([300] * 50) + longest + make_samples([10])
    assert results.judge_growth(samples).is_met is is_met
    assert results.judge_growth(longest[:10]).is_met is None


@pytest.mark.parametrize("bad", [StallResult(None, 0), StallResult(25.1, 0), StallResult(19, 1)])
def test_stalls_must_free_only_the_dead_holders_lock(bad: StallResult) -> None:
    assert results.judge_stalls(StallResult(25, 0)).is_met
    assert results.judge_stalls(bad).is_met is False


@pytest.mark.process
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_peak_includes_memory_that_a_child_has_already_freed() -> None:
    child = "len(b'x' * 100_000_000); print(flush=True); open(0).read()"
    parent = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {child!r}])"
    pipe = subprocess.PIPE
    with (
        closing(PeakMemoryMonitor()) as monitor,
        subprocess.Popen([sys.executable, "-c", parent], stdin=pipe, stdout=pipe) as process,
    ):
        assert process.stdout is not None
        process.stdout.readline()
        monitor.watch(process.pid)
        assert monitor.take_peak_bytes() > 100_000_000
        assert monitor.take_peak_bytes() < 100_000_000
