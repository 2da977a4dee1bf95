"""Updates keep everything below a named volume, whichever volumes the images declare.

tests/system/jobs/test_engines.py runs this module in private namespaces, once for each engine.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from heroctl_core.orchestration.drivers.containers import ContainerDriver
from heroctl_core.orchestration.drivers.engine import ContainerEngine
from heroctl_core.orchestration.drivers.interface import DriverError, InstanceConfig
from heroctl_core.values.jobs.allocation import JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec
from tests.harness.sites.engine_site import run_engine

pytestmark = pytest.mark.system

# Each start adds a row, and prints the file's owner, its mode and all rows.
ADD_ROW = """busybox mkdir -p /db/data; cd /db/data
[ -e rows ] || { : > rows; busybox chown 70:71 rows; busybox chmod 600 rows; }
echo $0 >> rows; echo $(busybox stat -c %u:%g:%a rows) $(cat rows)"""


@dataclass
class Database:
    """A job with a named volume at /db. The image `nested` declares /db/data, unlike `app`."""

    engine: ContainerEngine
    directory: Path

    def __post_init__(self) -> None:
        self.restart_agent()

    def restart_agent(self) -> None:
        self.directory.mkdir(exist_ok=True)
        self.driver = ContainerDriver(self.engine.name, "db", self.directory)

    def configure(self, image: str, row: str) -> InstanceConfig:
        spec = {
            "image": f"localhost/{image}:1",
            "command": ["sh", "-c", ADD_ROW, row],
            "machines": ["db"],
            "volumes": [{"name": "db", "path": "/db"}],
        }
        version = JobVersion(parse_job_spec("db", spec), {})
        return InstanceConfig("db", "db", version, "127.0.0.1", {})

    def create(self, image: str, row: str) -> InstanceConfig:
        self.driver.create(config := self.configure(image, row), {})
        return config

    def run(self, config: InstanceConfig) -> str:
        """Run a version to its end, and return the rows that it saw."""
        self.driver.start(config)
        self.engine.run("wait", config.name)
        owner, *rows = self.engine.run("logs", config.name).splitlines()[-1].split()
        assert owner == "70:71:600"
        return "".join(rows)

    def delete(self) -> None:
        for instance in self.driver.list_instances():
            assert instance.warning is None
            self.driver.remove(instance.config)
        self.driver.orphans.delete("db")


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ContainerEngine]:
    with run_engine(os.environ["TEST_ENGINE"], tmp_path_factory.mktemp("engine")) as command:
        yield ContainerEngine(str(command))


@pytest.fixture
def db(engine: ContainerEngine, tmp_path: Path) -> Iterator[Database]:
    yield (db := Database(engine, tmp_path / "agent"))
    db.delete()
    volumes = engine.list_volumes()
    engine.run("volume", "rm", *volumes)
    assert len(volumes) == 2


def test_rows_survive_updates_and_the_loss_of_the_agents_directory(db: Database) -> None:
    assert db.run(db.create("nested", "1")) == "1"
    assert db.run(db.create("app", "2")) == "12"
    db.delete()
    shutil.rmtree(db.directory)
    db.restart_agent()
    assert db.run(db.create("nested", "3")) == "123"


def test_unrecorded_volume_outlives_its_container_and_job(db: Database) -> None:
    """The first agents started a container without recording its unnamed volumes."""
    old = db.create("nested", "1")
    db.engine.run("start", old.name)
    shutil.rmtree(db.directory)
    db.restart_agent()
    db.engine.run("wait", old.name)
    assert db.run(db.create("nested", "2")) == "12"
    db.delete()
    db.restart_agent()
    assert db.run(db.create("nested", "3")) == "123"


def test_newly_declared_volume_hides_no_row_even_after_a_failed_copy_or_rollback(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute = ContainerEngine.execute

    def fail_copy(engine, arguments, *more, **options):
        if "cp" in " ".join(arguments).split():
            raise DriverError("no space left on device")
        return execute(engine, arguments, *more, **options)

    old = db.create("app", "1")
    new = db.create("nested", "2")
    with monkeypatch.context() as patch, pytest.raises(DriverError, match="cannot copy data"):
        patch.setattr(ContainerEngine, "execute", fail_copy)
        db.driver.start(new)
    assert [db.run(config) for config in (old, new, old)] == ["1", "12", "121"]


def test_link_is_not_copied_and_a_missing_directory_needs_no_copy(
    db: Database, tmp_path: Path
) -> None:
    volume = db.configure("app", "1").get_volume_name("db")
    db.engine.run("volume", "create", volume)
    root = db.engine.run("volume", "inspect", "--format={{.Mountpoint}}", volume).strip()
    new = db.create("nested", "2")
    shutil.rmtree(link := Path(root, "data"), ignore_errors=True)
    link.symlink_to(tmp_path)
    with pytest.raises(DriverError, match="cannot copy data"):
        db.driver.start(new)
    link.unlink()
    assert db.run(new) == "2"
