"""`connect` in a data directory that root has used, and then gives to the service's user."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core import connect
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.worker_nodes import list_started_nodes, stop_node

pytestmark = pytest.mark.system

USER = 65534
SERVICE = "import sys, heroctl_core; heroctl_core.connect(data_dir=sys.argv[1]).jobs.list()"


@pytest.fixture
def state() -> Iterator[Path]:
    """Return the path of a data directory that other users can reach, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name, "state")
        stop_node(Path(name, "state"))


def build_service_command(state: Path) -> list[str]:
    as_user = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
    probe = [*as_user, sys.executable, "-P", "-c", "import heroctl_core"]
    if subprocess.call(probe):  # The checkout or Python is in root's home directory.
        as_user += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    return [*as_user, sys.executable, "-c", SERVICE, str(state)]


def give_to_service(directory: Path) -> None:
    subprocess.run(["chown", "-R", f"{USER}:{USER}", directory], check=True)


def test_service_replaces_the_node_of_a_migration_by_root(state: Path) -> None:
    connect(data_dir=state).close()
    give_to_service(state)
    (private := state.parent / "private").mkdir(mode=0o700)
    (private / "file").touch()
    (state / "workers/link").symlink_to(private)
    (state / "workers/hard-link").hardlink_to(private / "file")
    (state / "workers/late").touch()
    subprocess.run(build_service_command(state), check=True, cwd=private, timeout=DEADLINE_S)
    assert len(list_started_nodes(state)) == 2
    assert (state / "workers/late").stat().st_uid == USER
    assert [path.stat().st_uid for path in (private, private / "file")] == [0, 0]


def test_root_does_not_execute_the_request_of_the_new_owner(
    state: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with connect(data_dir=state):
        give_to_service(state)
        os.kill(list_started_nodes(state)[0], signal.SIGKILL)
        wait(lambda: "now belongs to user" in caplog.text or list_started_nodes(state)[1:])
        assert len(list_started_nodes(state)) == 1
