"""The order in which a job's processes get SIGTERM."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.orchestration.drivers import launcher
from heroctl_core.orchestration.drivers.interface import InstanceConfig
from heroctl_core.orchestration.drivers.processes import ProcessDriver
from heroctl_core.values.jobs.allocation import JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec
from tests.harness.polling import wait

pytestmark = pytest.mark.process

TASK = """trap 'echo terminated > result; exit' TERM; : > started
until [ -e finish ]; do sleep 0.05; done; echo finished > result"""
WORKER = """trap ': > finish' TERM; sh -c "$0" & wait; wait"""
SILENT_SHELL = """trap : TERM; sh -c "$0"; exit"""


class RecordingDriver(ProcessDriver):
    """A driver that records its signals, and does not wait after those in `expired`."""

    def __init__(self, directory: Path, *expired: int) -> None:
        super().__init__(directory)
        self.expired = expired
        self.signals = list[int]()

    def _signal_and_wait(self, config: InstanceConfig, number: int, timeout_s: float) -> bool:
        self.signals.append(number)
        return super()._signal_and_wait(config, number, 0 if number in self.expired else timeout_s)


@pytest.fixture(autouse=True)
def cleanup(tmp_path: Path) -> Iterator[None]:
    yield
    driver = ProcessDriver(tmp_path)
    for instance in driver.list_instances():
        driver.stop(instance.config, 0)


def start(directory: Path, script: str) -> Path:
    """Start a job whose script finds TASK in $0, and return its work directory."""
    spec = parse_job_spec("worker", {"command": ["sh", "-c", script, TASK]})
    config = InstanceConfig("m1", "worker", JobVersion(spec, {}), "127.0.0.1", {})
    driver = ProcessDriver(directory)
    driver.create(config, {})
    driver.start(config)
    work = directory / config.name / "work"
    wait((work / "started").exists)
    return work


def stop(directory: Path, *expired: int) -> list[int]:
    driver = RecordingDriver(directory, *expired)
    driver.stop(driver.list_instances()[0].config, 60)
    return driver.signals


@pytest.mark.parametrize("script", [WORKER, f"({WORKER}); exit"], ids=["direct", "start script"])
def test_worker_finishes_the_task_of_its_child(tmp_path: Path, script: str) -> None:
    work = start(tmp_path, script)
    assert stop(tmp_path) == [launcher.ORDERED_STOP_SIGNAL]
    assert (work / "result").read_text() == "finished\n"


def test_child_of_a_shell_that_forwards_nothing_gets_its_grace_period(tmp_path: Path) -> None:
    work = start(tmp_path, SILENT_SHELL)
    stop(tmp_path, launcher.ORDERED_STOP_SIGNAL)
    assert (work / "result").read_text() == "terminated\n"


def test_single_process_gets_only_one_grace_period(tmp_path: Path) -> None:
    start(tmp_path, "trap '' TERM; : > started; exec sleep 600")
    assert signal.SIGTERM not in stop(tmp_path, launcher.ORDERED_STOP_SIGNAL, signal.SIGTERM)


def test_job_without_an_ordered_stop_gets_sigterm_immediately(tmp_path: Path) -> None:
    """The first launchers wrote no such file, and their jobs may still run."""
    work = start(tmp_path, SILENT_SHELL)
    (work.parent / launcher.ORDERED_STOP_FILE).unlink()
    assert stop(tmp_path) == [signal.SIGTERM]
    assert (work / "result").read_text() == "terminated\n"


def test_job_whose_launcher_was_killed_gets_sigterm_immediately(tmp_path: Path) -> None:
    work = start(tmp_path, ": > started; exec sleep 600")
    os.kill(pid := int((work.parent / "pid").read_text()), signal.SIGKILL)
    wait(lambda: not launcher.list_descendants(pid))
    assert stop(tmp_path) == [signal.SIGTERM]
