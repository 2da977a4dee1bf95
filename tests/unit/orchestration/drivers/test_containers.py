"""The container driver, with scripts in place of the engine."""

from __future__ import annotations

import itertools
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_core.orchestration.drivers import containers
from heroctl_core.orchestration.drivers.containers import ContainerDriver
from heroctl_core.orchestration.drivers.interface import (
    DriverError,
    InstanceConfig,
    PullInProgress,
)
from heroctl_core.values.jobs.allocation import JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec


def read_words(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []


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
    copy = {"Name": "copy", "Image": "1d", "State": state, "Config": {"Labels": labels}}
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


# The image is missing, and its pull lasts until the file `finish` does.
SLOW_ENGINE = """#!/bin/sh
cd "$(dirname "$0")"; echo "$1" >> calls
case "$1" in
image) [ -e present ] && echo '[{"Id": "1d"}]';;
pull) until [ -e finish ] || ! kill -0 $PPID; do sleep 0.05; done; touch present;;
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
    assert read_words(tmp_path / "calls") == ["image", "pull", "image", "create"]
