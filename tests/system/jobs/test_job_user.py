"""An agent that runs as root gives its process jobs nothing but an unprivileged user's rights."""

from __future__ import annotations

import os
import pwd
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import FileFault, UsageError
from heroctl_core.orchestration.drivers import job_user
from heroctl_core.orchestration.drivers.interface import DriverError, InstanceConfig
from heroctl_core.orchestration.drivers.job_user import choose_job_user, find_user_warnings
from heroctl_core.orchestration.drivers.processes import ProcessDriver
from heroctl_core.values.jobs.allocation import JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec
from tests.harness.polling import wait

pytestmark = pytest.mark.system

NOBODY = pwd.getpwnam("nobody")
VOLUMES = {"machines": ["m1"], "volumes": [{"name": "data", "path": "/data"}]}


@pytest.fixture
def data_dir() -> Iterator[Path]:
    """Yield a private data directory whose parent every user can enter, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory(dir="/tmp") as parent:
        Path(parent).chmod(0o755)
        (directory := Path(parent, "agent")).mkdir(mode=0o700)
        (directory / "processes").mkdir(mode=0o700)
        yield directory
        driver = ProcessDriver(directory / "processes")
        for instance in driver.list_instances():
            driver.stop(instance.config, 0)


def build_driver(data_dir: Path, user: str | None = None) -> ProcessDriver:
    return ProcessDriver(data_dir / "processes", choose_job_user(data_dir, user))


def build_config(script: str, job: str = "web", **keys: Any) -> InstanceConfig:
    spec = parse_job_spec(job, {"command": ["sh", "-c", script], **keys})
    return InstanceConfig("m1", job, JobVersion(spec, {}), "127.0.0.1", {})


def run_to_end(driver: ProcessDriver, data_dir: Path, config: InstanceConfig) -> str:
    driver.create(config, {})
    driver.start(config)
    wait(lambda: not any(item.is_running for item in driver.list_instances()))
    return (data_dir / "processes" / config.name / "output.log").read_text()


def test_job_runs_as_the_requested_user_outside_the_data_directory(data_dir: Path) -> None:
    script = f"""id -u >> /dev/stdout; id -G; touch "$PWD/file" "$VOLUME_DATA/file"
    test -x {data_dir} || echo private"""
    build_driver(data_dir, "nobody")
    driver = build_driver(data_dir)  # The choice is remembered.
    config = build_config(script, **VOLUMES)
    output = run_to_end(driver, data_dir, config)
    assert output.split() == [str(NOBODY.pw_uid), str(NOBODY.pw_gid), "private"]
    assert (data_dir / "processes" / config.name / "pid").stat().st_uid == 0
    driver.remove(config)
    (file,) = data_dir.parent.glob("agent-jobs/*/file")
    assert file.parent.name.startswith("volume-") and file.parent.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("id_map", ["0 0 4294967295", "0 100000 65536"])
def test_each_job_keeps_an_id_of_its_own(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch, id_map: str
) -> None:
    monkeypatch.setattr(job_user, "read_proc", lambda _: id_map)
    write = build_config('id -u; cd "$VOLUME_DATA"; echo secret > key; pwd', **VOLUMES)
    uid, volume = run_to_end(build_driver(data_dir), data_dir, write).split()
    assert int(uid) not in (0, NOBODY.pw_uid) and int(uid) < int(id_map.split()[2])
    driver = build_driver(data_dir)
    script = f"cat {volume}/key; id -G"
    assert run_to_end(driver, data_dir, build_config(script)).split() == ["secret", uid]
    other = run_to_end(driver, data_dir, build_config(script, job="shop"))
    assert "Permission denied" in other and uid not in other.split()


def test_exhausted_ids_are_not_shared(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_user, "_JOB_IDS", range(NOBODY.pw_uid - 1, NOBODY.pw_uid + 1))
    run_to_end(driver := build_driver(data_dir), data_dir, build_config("true"))
    config = build_config("id -un", job="shop")
    with pytest.raises(DriverError, match="--job-user nobody"):
        driver.create(config, {})
    assert run_to_end(build_driver(data_dir, "nobody"), data_dir, config) == "nobody\n"


def test_job_of_nobody_keeps_its_files_until_its_next_start(data_dir: Path) -> None:
    script = 'cd "$VOLUME_DATA"; umask 077; mkdir -p a; id -u >> a/users; pwd; exec sleep 600'
    config = build_config(script, **VOLUMES)
    old = build_driver(data_dir, "nobody")
    old.create(config, {})
    old.start(config)
    (data_dir / "job-user").write_text("nobody\n")  # This was the default of release 0.12.0.
    volume = Path(wait(lambda: old.read_output(config, None)[0]).decode().strip())
    (outside := data_dir.with_name("outside")).mkdir()
    (file := outside / "file").touch()
    (volume / "directory-link").symlink_to(outside)
    (volume / "file-link").symlink_to(file)
    (volume / "hard-link").hardlink_to(file)
    (volume / "own-link").hardlink_to(users := volume / "a" / "users")

    driver = build_driver(data_dir)
    driver.create(build_config("true", **VOLUMES), {})
    assert any(instance.is_running for instance in driver.list_instances())
    assert {volume.stat().st_uid, users.stat().st_uid} == {NOBODY.pw_uid}
    driver.stop(config, 60)
    driver.start(config)
    wait(lambda: len(users.read_text().split()) == 2)
    before, after = map(int, users.read_text().split())
    assert before == NOBODY.pw_uid != after == volume.stat().st_uid
    assert {outside.stat().st_uid, file.stat().st_uid} == {0}


def test_job_has_a_writable_home_unless_its_spec_names_another(data_dir: Path) -> None:
    driver = build_driver(data_dir)
    script = 'test -w "$HOME" && echo writable || echo "$HOME"'
    assert run_to_end(driver, data_dir, build_config(script)) == "writable\n"
    assert run_to_end(driver, data_dir, build_config(script, env={"HOME": "/x"})) == "/x\n"


def test_environment_applies_only_to_the_unprivileged_command(data_dir: Path) -> None:
    """The dynamic loader writes a file for each program that starts with these variables."""
    (traces := data_dir.parent / "traces").mkdir()
    traces.chmod(0o777)
    env = {"LD_DEBUG": "libs", "LD_DEBUG_OUTPUT": f"{traces}/trace"}
    run_to_end(build_driver(data_dir, "nobody"), data_dir, build_config("true", env=env))
    assert {path.stat().st_uid for path in traces.iterdir()} == {NOBODY.pw_uid}


def test_unreachable_program_or_directory_is_named_with_the_user(data_dir: Path) -> None:
    (program := data_dir / "program").symlink_to("/bin/true")
    driver = build_driver(data_dir)
    config = build_config("", command=[str(program)])
    driver.create(config, {})
    with pytest.raises(DriverError, match=r"program: Permission denied \(as the user \d+"):
        driver.start(config)
    data_dir.parent.chmod(0o700)
    with pytest.raises(DriverError, match=r"agent-jobs/work-.*Permission denied.*--data-dir"):
        driver.start(config)


def test_process_of_root_is_adopted_and_its_volume_follows_the_user(data_dir: Path) -> None:
    """The first agents had no job user, and their jobs may still run."""
    script = f'cd "$VOLUME_DATA"; ln -s {data_dir} link; mkdir a; id -u > a/users; sleep 600'
    old = build_config(script, **VOLUMES)
    first_driver = ProcessDriver(data_dir / "processes")
    first_driver.create(old, {})
    first_driver.start(old)
    users = data_dir / "processes" / "volumes" / old.get_volume_name("data") / "a" / "users"
    wait(lambda: users.exists() and users.read_text())

    driver = build_driver(data_dir)
    assert driver.list_instances()[0].is_running
    driver.stop(old, 60)
    run_to_end(driver, data_dir, build_config('id -u >> "$VOLUME_DATA/a/users"', **VOLUMES))
    assert users.read_text().split() == ["0", str(users.stat().st_uid)] != ["0", "0"]
    assert data_dir.stat().st_uid == 0  # The link in the volume was not followed.


def test_volume_on_another_file_system_is_refused_before_a_job_stops(
    data_dir: Path, small_disk: Path
) -> None:
    (small_disk / "volumes" / "data").mkdir(parents=True)
    with pytest.raises(FileFault, match="nobody cannot reach the volume"):
        ProcessDriver(small_disk, choose_job_user(data_dir, "nobody"))


@pytest.mark.parametrize("name", ["agent", "agent-jobs"])
def test_directory_of_another_user_is_refused(data_dir: Path, name: str) -> None:
    (path := data_dir.with_name(name)).mkdir(exist_ok=True)
    os.chown(path, NOBODY.pw_uid, -1)
    with pytest.raises(FileFault, match=f"{name} can be changed by a user other than root"):
        build_driver(data_dir)


@pytest.mark.parametrize(
    ("uid", "gid", "mode"), [(NOBODY.pw_uid, 0, 0o755), (0, NOBODY.pw_gid, 0o775), (0, 0, 0o777)]
)
def test_parent_in_which_jobs_could_swap_the_directories_is_refused(
    data_dir: Path, uid: int, gid: int, mode: int
) -> None:
    os.chown(data_dir.parent, uid, gid)
    data_dir.parent.chmod(mode)
    with pytest.raises(FileFault, match=f"nobody can replace what is in {data_dir.parent}"):
        build_driver(data_dir)


def test_unprivileged_agent_keeps_its_user_and_warns_if_a_node_has_it_too(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 54_321)
    assert choose_job_user(data_dir, None) is None
    with pytest.raises(UsageError, match="only root"):
        choose_job_user(data_dir, "nobody")
    with socket.create_server(str(data_dir / "heroctl.sock"), family=socket.AF_UNIX):
        assert find_user_warnings(None) == ()
        os.chown(data_dir / "heroctl.sock", 54_321, -1)
        assert "control the cluster" in find_user_warnings(None)[0]
        assert find_user_warnings("54321") == ()  # as under `heroctl dev`
