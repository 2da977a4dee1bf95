"""What the node behind `connect` inherits from its callers, and how they shut down together."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, connect
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.worker_nodes import find_node_processes, list_started_nodes, stop_node

PRELUDE = """
import atexit, os, signal, sys, threading, heroctl_core
from tests.harness.polling import wait
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
"""
# Like opentelemetry-instrument with Django, this imports settings that call `connect`.
SITECUSTOMIZE = """
import logging, heroctl_core
logging.basicConfig(handlers=[logging.NullHandler()])
with open("imports", "a") as file:
    file.write("x")
    count = file.tell()
if count < 4:
    cp = heroctl_core.connect(data_dir="state")
"""
# The node imports this module. It then has no grace period, and counts its decisions in a file.
IMPATIENT_NODE = """
import __main__ as node
def notify(message): pass
def count_decision(*arguments):
    with open("decisions", "a") as file:
        file.write("x")
    return decide_exit(*arguments)
if decide_exit := getattr(node, "decide_exit", None):
    node.TERMINATION_GRACE_S = 0
    node.decide_exit = count_decision
"""
TASK_DURING_SHUTDOWN = """
cp = heroctl_core.connect(data_dir="state", alerts=["impatient:notify"])
@cp.task("report", "0 0 1 1 *", grace_s=600)
def report():
    signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
    wait(lambda: cp._task_runners["report"]._is_stopping())
    open("stopping", "w").close()
    wait(lambda: os.path.exists("finish"))
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor() as pool:
        pool.submit(cp.settings.put, "report", "sent").result()
try:
    wait(cp.tasks.list)
    cp.tasks.run("report")
    wait(lambda: False)
finally:
"""


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Return the path of a data directory, whose node is stopped after the test."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *sys.path]))
    yield tmp_path / "state"
    stop_node(tmp_path / "state")


@contextmanager
def run_program(program: str) -> Iterator[None]:
    """Run a program during the block, and check that it then succeeds."""
    with subprocess.Popen([sys.executable, "-c", PRELUDE + program]) as process:
        try:
            yield
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()


def test_launcher_that_imports_the_settings_starts_one_node(state: Path) -> None:
    Path("sitecustomize.py").write_text(SITECUSTOMIZE)
    with run_program("sys.modules['sitecustomize'].cp.settings.put('a', 1)"):
        pass
    assert Path("imports").read_text() == "xx"
    assert len(list_started_nodes(state)) == 1


@pytest.mark.parametrize("variable", ["AWS_SECRET_ACCESS_KEY", "NO_PROXY", "SHOP_LOG_LEVEL"])
def test_changed_variable_replaces_only_an_unused_node(
    state: Path, variable: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    config = Path("server.yaml")
    config.write_text(
        f"node: {{data_dir: {state}}}\n"
        f"raft: {{listen: '127.0.0.1:{find_free_ports(1)[0]}'}}\n"
        "log: {level: '${SHOP_LOG_LEVEL}'}\n"
    )
    monkeypatch.setenv("SHOP_LOG_LEVEL", "info")
    monkeypatch.setenv(variable, "info")
    with connect(config, bootstrap=True):
        monkeypatch.setenv(variable, "debug")
        connect(config, bootstrap=True).close()
    assert len(list_started_nodes(state)) == 1
    with connect(config, bootstrap=True), connect(config, bootstrap=True):
        _, pid = list_started_nodes(state)
    assert f"{variable}=debug".encode() in Path(f"/proc/{pid}/environ").read_bytes()
    assert caplog.text.count(f"keeps its own {variable[:4]}") == 1
    assert "debug" not in caplog.text + (state / "workers/inherited.json").read_text()

    for name in [name for name in os.environ if name.startswith(("AWS_", "NO_PROXY"))]:
        monkeypatch.delenv(name)
    connect(config, bootstrap=True).close()
    assert len(list_started_nodes(state)) == 2


def test_node_of_a_deleted_release_is_replaced(state: Path) -> None:
    release = Path("failed-release").absolute()
    venv.create(release, symlinks=True)
    shutil.copytree(ROOT / "heroctl_core", release / "heroctl_core")
    migration = f"import heroctl_core; heroctl_core.connect(data_dir={str(state)!r})"
    with connect(data_dir=state) as worker:
        worker.settings.put("a", 1)
        subprocess.run([release / "bin/python", "-c", migration], cwd=release, check=True)
        assert len(list_started_nodes(state)) == 2
        shutil.rmtree(release)
        [pid] = wait(lambda: list_started_nodes(state)[2:])
        assert Path(f"/proc/{pid}/cmdline").read_text().startswith(sys.executable)
        assert worker.settings.get("a").value == 1


def test_node_inherits_no_blocked_or_ignored_signals(state: Path) -> None:
    program = """
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
heroctl_core.connect(data_dir="state")
"""
    with run_program(program):
        (pid,) = wait(lambda: list_started_nodes(state))
    ignored = Path(f"/proc/{pid}/status").read_text().partition("SigIgn:")[2].split()[0]
    stop_node(state)
    assert "it received a signal" in (state / "workers/node.log").read_text()
    assert not int(ignored, 16) & (1 << (signal.SIGCHLD - 1))


@pytest.mark.parametrize("ending", ["pass", "cp.close()"])
def test_run_with_a_thread_pool_finishes_when_all_processes_get_sigterm(
    state: Path, ending: str
) -> None:
    Path("impatient.py").write_text(IMPATIENT_NODE)
    decisions = Path("decisions")
    decisions.touch()
    with run_program(f"{TASK_DURING_SHUTDOWN}    {ending}"):
        wait(Path("stopping").exists)
        os.kill(list_started_nodes(state)[0], signal.SIGTERM)
        count = decisions.stat().st_size
        wait(lambda: decisions.stat().st_size > count + 2)
        Path("finish").touch()
    assert len(list_started_nodes(state)) == 1
    wait(lambda: not find_node_processes(state))
    with ControlPlane.open(data_dir=state) as node:
        assert [(run.state, run.error) for run in node.tasks.get("report").runs] == [("done", None)]


@pytest.mark.parametrize(
    "start",
    [
        "threading.Thread(target=serve).start()",
        "import multiprocessing; multiprocessing.get_context('fork').Process(target=serve).start()",
    ],
    ids=["thread", "process"],
)
def test_tasks_continue_in_a_program_that_outlives_its_main_thread(state: Path, start: str) -> None:
    program = """
threading._register_atexit(lambda: open("ended", "w").close())
cp = heroctl_core.connect(data_dir="state")
cp.task("report", "0 0 1 1 *")(lambda: open("ran", "w").close())
wait(cp.tasks.list)
def serve():
    wait(lambda: os.path.exists("ended"))
    cp.tasks.run("report")
    wait(lambda: os.path.exists("ran"))
"""
    with run_program(program + start):
        wait(Path("ran").exists)


@pytest.mark.parametrize(
    ("grace_s", "ending", "warnings"),
    [(0, "atexit.register(stop.set)", 1), (0, "cp.close()", 0), (600, "stop.set()", 0)],
)
def test_runs_that_outlast_their_grace_period_before_atexit_are_logged_once(
    state: Path, grace_s: int, ending: str, warnings: int, capfd: pytest.CaptureFixture[str]
) -> None:
    program = f"""
cp = heroctl_core.connect(data_dir="state")
stop = threading.Event()
runs = []
def work(run):
    runs.append(run)
    wait(lambda: cp._task_runners["a"]._is_stopping())
    wait(lambda: stop.is_set() or not run.lock.is_held)
cp.task("a", every=1, grace_s={grace_s})(lambda run: work(run))
cp.task("b", every=1, grace_s={grace_s})(work)
wait(lambda: len(runs) == 2)
"""
    with run_program(program + ending):
        pass
    assert capfd.readouterr().err.count("call it in the SIGTERM handler") == warnings
