"""The drivers, health checks and the choice of ports."""

from __future__ import annotations

import itertools
import json
import signal
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from heroctl_core import FileFault, Invalid
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.agent.health import run_check
from heroctl_core.orchestration.agent.ports import PortPool, find_address_warning
from heroctl_core.orchestration.drivers import containers
from heroctl_core.orchestration.drivers.containers import ContainerDriver
from heroctl_core.orchestration.drivers.interface import (
    LOG_LIMIT_BYTES,
    DriverError,
    InstanceConfig,
    PullInProgress,
)
from heroctl_core.orchestration.drivers.processes import ProcessDriver
from heroctl_core.values.allocation import JobVersion
from heroctl_core.values.job_spec import parse_job_spec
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


def list_containers(directory: Path, inspect_output: str) -> list[str]:
    """Return the names that the driver lists if `container inspect` prints `inspect_output`."""
    (directory / "engine.out").write_text(inspect_output)
    (engine := directory / "engine").write_text('#!/bin/sh\ncat "$0.out"\n')
    engine.chmod(0o755)
    instances = ContainerDriver(str(engine), "m1", directory).list_instances()
    return [instance.config.name for instance in instances]


@pytest.mark.process
def test_containers_that_only_carry_the_labels_are_ignored(tmp_path: Path) -> None:
    """A container that is made from a commit of a job's container inherits its labels."""
    version = JobVersion(parse_job_spec("web", {"image": "web:1"}), {})
    config = InstanceConfig("m1", "web", version, "127.0.0.1", {})
    state = {"Status": "exited", "StartedAt": "2026-01-01T00:00:00Z", "ExitCode": 0, "Pid": 0}
    labels = {"heroctl.instance": config.serialize()}
    copy = {"Name": "copy", "State": state, "Config": {"Labels": labels}}
    others = [copy, {**copy, "Config": {"Labels": {}}}]
    assert list_containers(tmp_path, json.dumps(others)) == []
    own = {**copy, "Name": f"/{config.name}"}  # Docker adds the slash.
    assert list_containers(tmp_path, json.dumps([own, *others])) == [config.name]


@pytest.mark.process
@pytest.mark.parametrize(
    ("output", "message"),
    [("junk", "unexpected output"), ('[{"Name": "heroctl-m1-web"}]', "container heroctl-m1-web")],
)
def test_unreadable_engine_output_is_an_error(tmp_path: Path, output: str, message: str) -> None:
    with pytest.raises(DriverError, match=message):
        list_containers(tmp_path, output)


# Each `ps` prints the next line of a file. Only the container `a` can be inspected.
CHANGING_ENGINE = """#!/bin/sh
case "$*" in
  ps*) head -n 1 "$0.ids"; sed -i.old 1d "$0.ids" ;;
  "container inspect a") echo "[]" ;;
  *) echo "cannot inspect" >&2; exit 125 ;;
esac
"""


@pytest.mark.process
def test_failed_listing_is_repeated_only_if_a_container_has_disappeared(tmp_path: Path) -> None:
    (engine := tmp_path / "engine").write_text(CHANGING_ENGINE)
    engine.chmod(0o755)
    (tmp_path / "engine.ids").write_text("a b c\na b\na\n")
    assert ContainerDriver(str(engine), "m1", tmp_path).list_instances() == []
    (tmp_path / "engine.ids").write_text("a b\nb a c\na\n")
    with pytest.raises(DriverError, match="cannot inspect"):
        ContainerDriver(str(engine), "m1", tmp_path).list_instances()


@pytest.mark.process
def test_failed_listing_is_not_repeated_after_its_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (engine := tmp_path / "engine").write_text(CHANGING_ENGINE)
    engine.chmod(0o755)
    (tmp_path / "engine.ids").write_text("a b\na\n")
    clock = SimpleNamespace(monotonic=itertools.count(step=3600).__next__)
    monkeypatch.setattr(containers, "time", clock)
    with pytest.raises(DriverError, match="cannot inspect"):
        ContainerDriver(str(engine), "m1", tmp_path).list_instances()


@pytest.mark.parametrize(
    ("path", "response", "problem"),
    [
        (None, b"220 ready\r\n", None),
        (None, b"", "connection closed"),
        ("/", b"HTTP/1.1 302 Found\r\n\r\n", None),
        ("/", b"HTTP/1.1 404 Not Found\r\n\r\n", "GET / returned 404"),
        ("/", b"HTTP/1.1 200 OK\r\nContent-Length: " + b"9" * 30 + b"\r\n\r\nx", None),
        ("/", b"confidential\r\n", "the response is not HTTP"),
    ],
)
def test_check_judges_the_response(
    path: str | None, response: bytes, problem: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_core.orchestration.agent.health._CLOSE_WAIT_S", 60)

    def respond() -> None:
        with server.accept()[0] as connection:
            if path is not None:
                connection.recv(4096)
            connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=respond).start()
        assert run_check(*server.getsockname(), path) == problem


def test_check_sends_the_host_of_the_spec() -> None:
    health = {"port": "http", "path": "/", "host": "shop.test"}
    check = parse_job_spec("web", {"image": "web", "ports": {"http": 80}, "health": health}).health
    assert check is not None
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        pool.submit(run_check, *server.getsockname(), check.path, check.host)
        with server.accept()[0] as connection:
            assert b"\r\nHost: shop.test\r\n" in connection.recv(4096)


@pytest.mark.parametrize("keys", [{"host": "shop.test"}, {"path": "/", "host": "a\r\nCookie: b"}])
def test_host_of_a_check_must_fit_into_a_request(keys: dict[str, str]) -> None:
    spec = {"image": "web", "ports": {"http": 80}, "health": {"port": "http", **keys}}
    with pytest.raises(Invalid, match=r"spec\.health\.host"):
        parse_job_spec("web", spec)


@pytest.mark.parametrize(
    ("host", "address", "is_mistake"),
    [
        ("worker-1", "127.0.1.1", True),
        ("worker-1", "::1", True),
        ("worker-1", "10.0.0.1", False),
        ("worker-1", "worker-1", False),  # A job without ports does not resolve the name.
        ("localhost", "127.0.0.1", False),
        ("127.0.0.1", "127.0.0.1", False),
    ],
)
def test_name_on_loopback_is_a_mistake(host: str, address: str, is_mistake: bool) -> None:
    assert (find_address_warning(host, address) is not None) == is_mistake


def test_check_of_an_endless_response_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("heroctl_core.orchestration.agent.health.CHECK_TIMEOUT_S", 0.1)
    finished = threading.Event()

    def respond() -> None:
        with server.accept()[0] as connection, suppress(OSError):
            connection.sendall(b"HTTP/1.1 200 ")
            while not finished.wait(0.01):  # Each byte arrives well within the timeout.
                connection.sendall(b"O")

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=respond, daemon=True).start()
        assert run_check(*server.getsockname(), "/") == "no response within 0.1 s"
        finished.set()


def test_tcp_check_accepts_a_silent_server_until_it_is_gone() -> None:
    address = ("127.0.0.1", find_free_ports(1)[0])
    with socket.create_server(address):
        assert run_check(*address, None) is None
    assert run_check(*address, None) == "connection refused"


def test_ports_that_are_reserved_or_in_use_are_skipped() -> None:
    (port,) = find_free_ports(1)
    pool = PortPool(range(port, port + 1))
    with pytest.raises(DriverError, match="no port"):
        pool.take("127.0.0.1", {port})
    with socket.create_server(("127.0.0.1", port)), pytest.raises(DriverError, match="no port"):
        pool.take("127.0.0.1", ())
    address = ("127.0.0.1", port)
    with socket.create_server(address) as server, socket.create_connection(address):
        server.accept()[0].close()  # This leaves the port in TIME_WAIT.
    assert pool.take("127.0.0.1", ()) == port


# No image exists, and a pull lasts until the file `finish` does.
SLOW_ENGINE = """#!/bin/sh
cd "$(dirname "$0")"; echo "$1" >> calls
case "$1" in
image) exit 1;;
pull) until [ -e finish ] || ! kill -0 $PPID; do sleep 0.05; done;;
esac"""


@pytest.mark.process
def test_slow_pull_continues_without_blocking_the_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (engine := tmp_path / "engine").write_text(SLOW_ENGINE)
    engine.chmod(0o755)
    version = JobVersion(
        parse_job_spec("web", {"image": "web:1", "update": {"deadline_s": 20}}), {}
    )
    config = InstanceConfig("m1", "web", version, "127.0.0.1", {})
    driver = ContainerDriver(str(engine), "m1", tmp_path)
    monkeypatch.setattr(containers, "PULL_WAIT_S", 0)
    for _ in range(2):
        with pytest.raises(PullInProgress, match="still pulling web:1"):
            driver.create(config, {})
    (tmp_path / "finish").touch()
    monkeypatch.setattr(containers, "PULL_WAIT_S", 60)
    driver.create(config, {})
    assert read_words(tmp_path / "calls") == ["image", "pull", "create"]
