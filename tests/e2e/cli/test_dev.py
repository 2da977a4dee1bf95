"""`heroctl dev` as a new user runs it, with the commands that it suggests."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_cli.local.dev_directory import find_dev_command
from tests.harness.cli.subprocesses import heroctl, make_environment
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.polling import wait

HEROCTL = f"{sys.executable} -m heroctl_cli"
RECOVERY = """
put() { echo "{name: web, spec: {image: '$1'}}" | heroctl job put -f -; }
put app:2
mistake=$(put broken | sed -n 's/.*revision \\([0-9]*\\).*/\\1/p')
heroctl snapshot restore --before "$mistake" --online --yes --confirm-cluster dev
heroctl job get web
"""


def test_suggested_commands_console_and_recovery_work(tmp_path: Path) -> None:
    """A second instance for the same directory is refused, and Ctrl-C exits with 0."""
    command = [*HEROCTL.split(), "dev", "--nodes", "1", "--data-dir", tmp_path / "a b"]

    def restore_sigint() -> None:  # A background runner may have ignored SIGINT.
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    with subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        text=True,
        env=make_environment(),
        preexec_fn=restore_sigint,
    ) as dev:
        assert dev.stdout is not None
        result = ""
        while "heroctl status" not in result:
            line = dev.stdout.readline()
            assert line, result
            result += line
        typed = re.findall(r"^  (.*)$", result, re.MULTILINE)
        script = "\n".join(["set -e", *typed, "env | grep HEROCTL_ADDR"])
        done = subprocess.run(
            ["sh", "-c", script.replace("heroctl status", f"{HEROCTL} status")],
            capture_output=True,
            text=True,
            check=False,
            env=make_environment(),
        )
        browser = ConsoleBrowser(result.partition("web console: ")[2].partition("\n")[0])
        browser.log_in()
        shown = browser.get("/jobs")
        wait(lambda: list((tmp_path / "a b" / "backups").glob("*.tar.gz")))
        recovered = subprocess.run(
            ["sh", "-c", "\n".join(["set -e", typed[0], RECOVERY.replace("heroctl", HEROCTL)])],
            capture_output=True,
            text=True,
            check=False,
            env=make_environment(),
        )
        second = subprocess.run(command, capture_output=True, text=True, check=False)
        dev.send_signal(signal.SIGINT)
        dev.communicate(timeout=30)
    assert done.returncode == 0, done.stderr
    assert re.search(r"^mode +NORMAL$", done.stdout, re.MULTILINE) and "https://" in done.stdout
    assert "No jobs yet" in shown.text
    assert recovered.returncode == 0 and "app:2" in recovered.stdout, recovered.stderr
    assert second.returncode == 13 and "is already running" in second.stderr
    assert dev.returncode == 0


def test_edited_configuration_is_kept(tmp_path: Path) -> None:
    config = LocalCluster(tmp_path, size=1).nodes["node-1"].config_file
    config.write_text("mine")
    LocalCluster(tmp_path, size=1)
    assert config.read_text() == "mine"


@contextmanager
def run_until_ready(command: str) -> Iterator[None]:
    """Run a `heroctl dev` command line during the block."""
    words = [*HEROCTL.split(), *shlex.split(command, comments=True)[1:]]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True, env=make_environment()) as dev:
        try:
            assert dev.stdout is not None
            assert any("heroctl status" in line for line in dev.stdout)
            yield
        finally:
            dev.terminate()


def test_interrupted_first_runs_are_completed(tmp_path: Path) -> None:
    """One run ends between two configuration files, and the next before it saves its token."""
    LocalCluster(tmp_path, size=3, name="dev", tls=True).nodes["node-3"].config_file.unlink()
    command = f"heroctl dev --nodes 3 --data-dir {tmp_path}"
    with run_until_ready(command):
        lost = (tmp_path / "token").read_text()
    (tmp_path / "token").unlink()
    with run_until_ready(command):
        assert (tmp_path / "token").read_text() != lost
    assert (tmp_path / "backups").is_dir()
    assert all("storage" in path.read_text() for path in tmp_path.glob("*/server.yaml"))


@pytest.mark.long
def test_next_steps_of_a_restore_work_as_printed(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path / "a b", name="dev", tls=True)  # This chooses free ports.
    command = f"heroctl dev --data-dir '{cluster.directory}'"
    config = str(cluster.nodes["node-1"].config_file)
    archive = tmp_path / "snap.tar.gz"
    with run_until_ready(command):
        assert heroctl("snapshot", "save", archive, HEROCTL_CONFIG=config).returncode == 0
    cluster.destroy("node-2")
    cluster.destroy("node-3")

    options = ("--force-bootstrap", "--yes", "--confirm-cluster", "dev", "-o", "json")
    restored = heroctl("snapshot", "restore", archive, *options, HEROCTL_CONFIG=config)
    steps = [step.partition(": ")[2] for step in json.loads(restored.stdout)["next_steps"]]
    assert steps[0] == command
    start, resume = steps
    with run_until_ready(start):
        script = f". ./env; {resume.replace('heroctl', HEROCTL)}"
        subprocess.run(
            ["sh", "-c", script], cwd=cluster.directory, env=make_environment(), check=True
        )
        assert cluster.status("node-1")["fencing"] == "serving"


def test_dev_is_suggested_only_if_the_other_nodes_are_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    cluster = LocalCluster(tmp_path / "heroctl/dev", size=2, tls=True)
    first, second = cluster.nodes.values()
    assert find_dev_command(first.data_dir) is None
    (cluster.directory / "env").touch()
    assert find_dev_command(first.data_dir) == "heroctl dev --nodes 2"
    (cluster.directory / "machine-1").mkdir()
    assert find_dev_command(first.data_dir) == "heroctl dev --nodes 2 --agents"
    second.data_dir.mkdir()
    assert find_dev_command(first.data_dir) is None
