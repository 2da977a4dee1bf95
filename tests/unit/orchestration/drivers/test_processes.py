"""The process driver: variables, signals, descendants and output."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import FileFault
from heroctl_core.orchestration.drivers.interface import (
    LOG_LIMIT_BYTES,
    DriverError,
    InstanceConfig,
)
from heroctl_core.orchestration.drivers.processes import ProcessDriver
from heroctl_core.values.jobs.allocation import JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec
from tests.harness.polling import wait


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[ProcessDriver]:
    driver = ProcessDriver(tmp_path)
    yield driver
    for instance in driver.list_instances():
        driver.stop(instance.config, 0)


def start_script(driver: ProcessDriver, script: str, **keys: Any) -> InstanceConfig:
    spec = parse_job_spec("web", {"command": ["sh", "-c", script], **keys})
    config = InstanceConfig("m1", "web", JobVersion(spec, {}), "127.0.0.1", {})
    driver.create(config, {"password": b"hunter2"})
    driver.start(config)
    return config


@pytest.mark.process
def test_process_gets_its_own_variables_and_keeps_its_volume(
    driver: ProcessDriver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEROCTL_TOKEN", "of the agent")
    config = start_script(
        driver,
        'sleep 600 & echo "$MODE $PASSWORD $HEROCTL_TOKEN" > "$VOLUME_MY_DATA/out"; exit 7',
        env={"MODE": "test"},
        secrets={"PASSWORD": "password"},
        machines=["m1"],
        volumes=[{"name": "my-data", "path": "/data"}],
    )
    wait(lambda: not driver.list_instances()[0].is_running)  # The child was killed too.
    assert driver.list_instances()[0].exit_code == 7
    driver.remove(config)
    assert [path.read_text() for path in tmp_path.rglob("*") if path.is_file()] == [
        "test hunter2 \n"
    ]


@pytest.mark.process
def test_process_starts_once_and_is_killed_if_it_ignores_sigterm(
    driver: ProcessDriver, tmp_path: Path
) -> None:
    config = start_script(driver, "trap '' TERM; touch started; sleep 600")
    wait((tmp_path / config.name / "work" / "started").exists)
    successor = ProcessDriver(tmp_path)
    with pytest.raises(BlockingIOError):
        successor.start(config)
    successor.stop(config, 0.1)
    assert not driver.list_instances()[0].is_running


# It counts each SIGTERM, and finishes its work only once the file `finish` exists.
WORKER = """trap 'echo term >> events' TERM; echo $$ >> pids
until [ -e finish ]; do sleep 0.05; done; echo done >> events"""
DETACHED_WORKERS = 'sh -c "$0" & setsid sh -c "$0" & (setsid sh -c "$0" &); sleep 600'


def start_workers(driver: ProcessDriver, directory: Path) -> tuple[InstanceConfig, Path]:
    """Start a worker in the job's group, one in another session, and an orphaned one."""
    config = start_script(driver, "", command=["sh", "-c", DETACHED_WORKERS, WORKER])
    work = directory / config.name / "work"
    wait(lambda: len(read_words(work / "pids")) == 3)
    return config, work


def read_words(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []


def list_surviving(work: Path) -> list[str]:
    return [pid for pid in read_words(work / "pids") if Path("/proc", pid).exists()]


@pytest.mark.process
def test_every_descendant_gets_one_sigterm_and_its_grace_period(
    driver: ProcessDriver, tmp_path: Path
) -> None:
    config, work = start_workers(driver, tmp_path)
    with ThreadPoolExecutor() as pool:
        stopped = pool.submit(driver.stop, config, 60)
        wait(lambda: len(read_words(work / "events")) == 3)
        assert not stopped.done()
        (work / "finish").touch()
        stopped.result()
    assert read_words(work / "events") == 3 * ["term"] + 3 * ["done"]


@pytest.mark.process
def test_every_descendant_is_killed_after_the_grace_period(
    driver: ProcessDriver, tmp_path: Path
) -> None:
    config, work = start_workers(driver, tmp_path)
    driver.stop(config, 0)
    assert list_surviving(work) == []


@pytest.mark.process
def test_daemon_ends_with_its_command(driver: ProcessDriver, tmp_path: Path) -> None:
    script = "setsid sh -c 'echo $$ > pids; exec sleep 600' & until [ -s pids ]; do :; done"
    directory = tmp_path / start_script(driver, script).name
    wait(lambda: not driver.list_instances()[0].is_running)
    assert list_surviving(directory / "work") == []
    assert "background processes were killed" in (directory / "output.log").read_text()


@pytest.mark.process
def test_command_starts_as_from_a_shell(driver: ProcessDriver, tmp_path: Path) -> None:
    (script := tmp_path / "start").write_text('cat; echo "$WORD"; kill -PIPE $$; echo ignored')
    script.chmod(0o755)
    config = start_script(
        driver, "", command=["start"], env={"PATH": f"{tmp_path}:/bin", "WORD": "é'"}
    )
    wait(lambda: driver.list_instances()[0].exit_code == 128 + signal.SIGPIPE)
    assert (tmp_path / config.name / "output.log").read_text() == "é'\n"
    with pytest.raises(DriverError, match="misspelled: No such file"):
        start_script(driver, "", command=["/bin/misspelled"])


@pytest.mark.process
def test_reopening_the_output_erases_nothing(driver: ProcessDriver) -> None:
    config = start_script(driver, "echo cause >&2; echo failed > /dev/stderr; echo end")
    wait(lambda: not driver.list_instances()[0].is_running)
    assert driver.read_output(config, None)[0] == b"cause\nfailed\nend\n"


@pytest.mark.process
def test_output_that_cannot_be_stored_does_not_block_the_job(
    driver: ProcessDriver, tmp_path: Path
) -> None:
    config = start_script(driver, "head -c 1000000 /dev/zero")
    wait(lambda: not driver.list_instances()[0].is_running)
    (log := tmp_path / config.name / "output.log").unlink()
    log.symlink_to("/dev/full")
    driver.start(config)
    wait(lambda: not driver.list_instances()[0].is_running)
    assert driver.list_instances()[0].exit_code == 0


@pytest.mark.process
def test_log_of_a_process_keeps_only_its_end(driver: ProcessDriver, tmp_path: Path) -> None:
    script = f"head -c {2 * LOG_LIMIT_BYTES} /dev/zero; echo end"
    directory = tmp_path / start_script(driver, script).name
    wait((directory / "exit").exists)
    driver.list_instances()
    logs = b"".join(path.read_bytes() for path in directory.glob("output.log*"))
    assert len(logs) <= LOG_LIMIT_BYTES and logs.endswith(b"end\n")


@pytest.mark.process
def test_output_continues_across_a_rotation(driver: ProcessDriver, tmp_path: Path) -> None:
    config = start_script(driver, "true")
    with (tmp_path / config.name / "output.log").open("ab", buffering=0) as log:
        log.write(bytes(LOG_LIMIT_BYTES))
        _, position = driver.read_output(config, None)
        log.write(b"before ")
        driver.list_instances()
        log.write(b"after")
    assert driver.read_output(config, position) == (b"before after", position + 12)
    assert driver.read_output(config, None)[0] == b"before after".rjust(2**20, b"\0")


@pytest.mark.process
def test_damaged_files_of_a_process_are_named(driver: ProcessDriver, tmp_path: Path) -> None:
    config = start_script(driver, "true")
    wait(lambda: not driver.list_instances()[0].is_running)
    for name in ("env", "config"):
        (tmp_path / config.name / name).write_text("[1]")
    with pytest.raises(DriverError, match="env is missing or damaged"):
        driver.start(config)
    with pytest.raises(FileFault, match="config is damaged"):
        ProcessDriver(tmp_path)
