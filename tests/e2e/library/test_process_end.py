"""Real programs without a `with` block or a signal handler, which exit or get SIGTERM."""

from __future__ import annotations

import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, generate_key_file
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.worker_nodes import stop_node

PRELUDE = f"""
import atexit, multiprocessing, os, signal, sys, threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

sys.path.append({str(ROOT)!r})
from heroctl_core import Client, ControlPlane, SnapshotHooks, connect
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.threads import process_end
from heroctl_core.errors import PartialCopy, StorageUnavailable
from heroctl_core.locks import stop_timeout
from tests.harness.polling import wait

PAST = datetime(2001, 1, 1, tzinfo=UTC)
BACKUP = {{"storage": os.path.abspath("backups"), "continuous": {{"every_s": 3600}}}}

def open_node(**options):
    return ControlPlane.open(data_dir="state", key_file="key", backup=BACKUP, **options)

def write_without_destination():
    def refuse(*_):
        raise StorageUnavailable("no response")

    cp = open_node()
    DirectoryStorage.put = DirectoryStorage.put_bytes = refuse
    cp.settings.put("a", 1)
    return cp

def block():
    Path("ready").touch()
    wait(lambda: False, 600)
"""
TASK = """
started = threading.Event()

@cp.task("report", at=PAST, grace_s=600)
def report(run):
    started.set()
    wait(lambda: cp._task_runners["report"]._is_stopping())
    with ThreadPoolExecutor() as pool:
        pool.submit(run.check).result()
    print("finished")

started.wait()
"""
OPENERS = {
    "open": "cp = ControlPlane.open(data_dir='state')",
    "connect": "cp = connect(data_dir='state')",
    "client": "cp = Client(os.environ['NODE'])",
}


@pytest.fixture(autouse=True)
def _directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    generate_key_file("key")
    Path("backups").mkdir()
    yield
    if Path("state/workers").exists():
        stop_node(tmp_path / "state")


@pytest.fixture(params=OPENERS)
def opener(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yield a line that sets `cp`."""
    if request.param != "client":
        yield OPENERS[request.param]
        return
    with ControlPlane.open(data_dir="server") as node:
        monkeypatch.setenv("NODE", node.address)
        yield OPENERS["client"]


@contextmanager
def start(*parts: str) -> Iterator[subprocess.Popen[str]]:
    Path("program.py").write_text("\n".join([PRELUDE, *map(textwrap.dedent, parts)]))
    command = [sys.executable, "program.py"]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def finish(process: subprocess.Popen[str]) -> subprocess.CompletedProcess[str]:
    output, errors = process.communicate(timeout=DEADLINE_S)
    return subprocess.CompletedProcess(process.args, process.returncode, output, errors)


def run(*parts: str) -> subprocess.CompletedProcess[str]:
    with start(*parts) as process:
        return finish(process)


def terminate(*parts: str) -> subprocess.CompletedProcess[str]:
    """Run a program, and send it SIGTERM once it has called `block`."""
    with start(*parts) as process:
        wait(lambda: Path("ready").exists() or process.poll() is not None)
        process.terminate()
        return finish(process)


def in_child(method: str, body: str) -> str:
    return f"""
def child():
    {body}

if __name__ == "__main__":
    process = multiprocessing.get_context({method!r}).Process(target=child)
    process.start()
    process.join()
    sys.exit(process.exitcode)
"""


def has_snapshot() -> bool:
    return any(Path("backups").glob("*.tar.gz"))


def test_exit_uploads_the_last_writes() -> None:
    assert run("open_node().settings.put('a', 1)").returncode == 0
    assert has_snapshot()
    segments = {*Path("backups/changes").glob("*.piece")}
    assert run("open_node().settings.put('a', 2)").returncode == 0
    assert {*Path("backups/changes").glob("*.piece")} > segments


def test_exit_lets_a_task_with_a_thread_pool_finish(opener: str) -> None:
    result = run(opener, TASK)
    assert (result.returncode, result.stdout) == (0, "finished\n"), result.stderr


def test_failed_upload_at_exit_sets_the_status_and_skips_no_cleanup() -> None:
    result = run("""
        atexit.register(print, "registered earlier")
        report = open("report", "w")
        report.write("buffered")
        write_without_destination()
        atexit.register(print, "registered later")
    """)
    assert (result.returncode, result.stdout) == (1, "registered later\nregistered earlier\n")
    assert result.stderr.count("PartialCopy: the node has closed, but its last writes") == 1
    assert Path("report").read_text() == "buffered"


@pytest.mark.parametrize(
    ("ending", "status", "last_error"),
    [("pass", 1, "PartialCopy"), ("sys.exit()", 1, "PartialCopy"), ("{}[0]", 1, "KeyError")],
)
def test_failed_upload_fails_a_block_but_hides_no_other_error(
    ending: str, status: int, last_error: str
) -> None:
    result = run(f"with write_without_destination(): {ending}")
    assert result.returncode == status
    assert result.stderr.count("the node has closed, but") == 1
    assert last_error in result.stderr.rpartition("Traceback")[2]


def test_failed_close_in_an_exit_function_sets_the_status() -> None:
    result = run("atexit.register(write_without_destination().close)")
    assert result.returncode == 1
    assert "PartialCopy: the node has closed, but its last writes" in result.stderr


def test_program_that_has_handled_the_failure_keeps_its_status() -> None:
    result = run("""
        with write_without_destination() as cp, suppress(PartialCopy):
            cp.close()
    """)
    assert result.returncode == 0, result.stderr


def test_failure_of_a_close_in_a_task_reaches_the_program() -> None:
    result = run("""
        cp = write_without_destination()
        cp.task("last", at=PAST)(lambda: cp.close())
        cp.wait()
    """)
    assert result.returncode == 1 and "PartialCopy" in result.stderr


def test_server_logs_a_failed_upload() -> None:
    result = run("""
        from heroctl_core.base.interpreter import dedicate_process
        dedicate_process()
        cp = write_without_destination()
        assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
        cp.close()
    """)
    assert result.returncode == 0 and "its last writes are not confirmed" in result.stderr


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_multiprocessing_child_closes_its_node_and_reports_a_failure(method: str) -> None:
    assert run(in_child(method, "open_node().settings.put('a', 0)")).returncode == 0
    assert has_snapshot()
    result = run(in_child(method, "write_without_destination()"))
    assert result.returncode == 1 and "PartialCopy" in result.stderr


def test_multiprocessing_child_keeps_its_node_open_for_its_threads() -> None:
    result = run(
        """
        def write(cp):
            threading.main_thread().join()
            print(cp.settings.put("a", 1).revision > 0)
        """,
        in_child("fork", "threading.Thread(target=write, args=[open_node()]).start()"),
    )
    assert (result.returncode, result.stdout) == (0, "True\n"), result.stderr


@pytest.mark.parametrize(
    "main",
    [
        "block()",
        "with cp: block()",
        "with suppress(SystemExit): block()\nblock()",
        "threading.Thread(target=block).start()\nwait(lambda: False, 600)",
    ],
    ids=["plain", "with", "caught", "thread"],
)
def test_sigterm_lets_a_task_finish_and_then_ends_the_process(opener: str, main: str) -> None:
    result = terminate(opener, TASK, main)
    assert (result.returncode, result.stdout) == (-signal.SIGTERM, "finished\n"), result.stderr


def test_sigterm_closes_after_the_main_thread_has_ended() -> None:
    result = terminate("""
        def serve():
            threading.main_thread().join()
            cp.settings.put("a", 1)
            block()

        cp = open_node()
        threading.Thread(target=serve).start()
    """)
    assert result.returncode == -signal.SIGTERM and has_snapshot(), result.stderr


@pytest.mark.parametrize(
    "before",
    [
        "",
        "cp.close()\ncp = ControlPlane.open(data_dir='again')",
        "if not os.fork(): os._exit(0)\nos.wait()",
        (
            "cp.close()\nPath('trio.py').touch()\nsys.path.append('.')\n"
            "cp = ControlPlane.open(data_dir='again')"
        ),
    ],
    ids=["first", "reopened", "forked", "trio-installed"],
)
def test_sigterm_that_reaches_another_thread_ends_an_endless_wait(opener: str, before: str) -> None:
    result = run(
        opener,
        before,
        TASK,
        """
        def take_signal():
            main = threading.main_thread().ident
            wait(lambda: sys._current_frames()[main].f_code is stay.__code__)
            signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

        def stay():
            lock.acquire()

        (lock := threading.Lock()).acquire()
        threading.Thread(target=take_signal, daemon=True).start()
        stay()
        """,
    )
    assert (result.returncode, result.stdout) == (-signal.SIGTERM, "finished\n"), result.stderr


def test_close_leaves_no_handler_descriptor_or_thread() -> None:
    result = run("""
        ControlPlane.open(data_dir="state").close()
        assert signal.getsignal(signal.SIGURG) == signal.SIG_DFL and signal.set_wakeup_fd(-1) == -1
        wait(lambda: len(sys._current_frames()) == 1)
    """)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("is_loop_first", [False, True])
def test_event_loop_keeps_its_signals(is_loop_first: bool) -> None:
    listen = "loop.add_signal_handler(signal.SIGUSR1, loop.stop)"
    receive = "signal.raise_signal(signal.SIGUSR1); loop.run_forever()"
    result = run(
        "import asyncio; loop = asyncio.new_event_loop()",
        *([listen, OPENERS["open"]] if is_loop_first else [OPENERS["open"], listen]),
        *(receive, "cp.close()", receive),
    )
    assert result.returncode == 0, result.stderr


def test_sigterm_lets_the_task_of_a_forked_worker_finish() -> None:
    result = terminate(
        OPENERS["connect"],
        """
        if worker := os.fork():
            signal.signal(signal.SIGTERM, lambda *_: os.kill(worker, signal.SIGTERM))
            Path("forwarding").touch()
            wait(lambda: os.waitid(os.P_PID, worker, os.WEXITED | os.WNOHANG | os.WNOWAIT))
            sys.exit(-os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]))
        assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
        wait(Path("forwarding").exists)
        """,
        TASK,
        "block()",
    )
    assert (result.returncode, result.stdout) == (signal.SIGTERM, "finished\n"), result.stderr


def test_sigterm_just_after_a_fork_ends_the_child() -> None:
    result = run("""
        cp = open_node()
        for _ in range(10):
            child = multiprocessing.get_context("fork").Process(target=block, daemon=True)
            child.start()
            child.terminate()
            child.join()
            assert child.exitcode == -signal.SIGTERM
        assert not signal.pthread_sigmask(signal.SIG_BLOCK, [])
    """)
    assert result.returncode == 0, result.stderr


def test_sigterm_reports_a_failed_upload() -> None:
    result = terminate("with write_without_destination(): block()")
    assert result.returncode == 1
    assert result.stderr.count("the node has closed, but") == 1


def test_sigterm_unwinds_the_main_thread_before_a_hook_needs_its_lock() -> None:
    result = terminate("""
        lock = threading.Lock()

        def serialize():
            with lock:
                print("saved")
                return b"orders"

        hooks = SnapshotHooks("shop", serialize=serialize, deserialize=print, on_disk=False)
        cp = ControlPlane.open(data_dir="state", extensions=[hooks])
        with lock:
            block()
    """)
    assert (result.returncode, result.stdout) == (-signal.SIGTERM, "saved\n"), result.stderr


def test_sigterm_does_not_interrupt_a_close() -> None:
    result = terminate("""
        with ControlPlane.open(data_dir="state") as cp:
            started = threading.Event()

            @cp.task("report", at=PAST, grace_s=600)
            def report():
                started.set()
                cp.wait()  # In a task, this returns when closing begins.
                Path("ready").touch()
                wait(lambda: process_end._Process.is_terminating)
                print(cp.settings.put("a", 1).revision > 0)

            started.wait()
        print("continues")
    """)
    assert (result.returncode, result.stdout) == (-signal.SIGTERM, "True\n"), result.stderr


def test_second_sigterm_ends_the_process() -> None:
    program = """
        cp = ControlPlane.open(data_dir="state")
        cp.task("slow", at=PAST, grace_s=600)(block)
        try:
            wait(Path("ready").exists)
            Path("waiting").touch()
            cp.wait()
        finally:
            Path("unwound").touch()
    """
    with start(program) as process:
        wait(Path("waiting").exists)
        process.terminate()
        wait(Path("unwound").exists)
        process.terminate()
        assert finish(process).returncode == -signal.SIGTERM


def test_stop_timeout_ends_a_close_that_hangs() -> None:
    result = terminate("""
        stop_timeout._MINIMUM_S = 0.5
        cp = ControlPlane.open(data_dir="state")
        cp._wiring.hooks.close = threading.Event().wait
        block()
    """)
    assert result.returncode == -signal.SIGTERM


def test_stop_timeout_follows_the_manual() -> None:
    result = run("""
        hooks = SnapshotHooks("shop", serialize=bytes, deserialize=print, on_disk=False)
        with ControlPlane.open(data_dir="hooks", extensions=[hooks]) as cp:
            print(cp._auto_closer._compute_stop_timeout_s())
        for cp in (connect(data_dir="state"), ControlPlane.open(data_dir="plain")):
            cp.task("a", "@yearly")(print)
            print(cp._auto_closer._compute_stop_timeout_s())
            cp.elect("b", lambda lock: lock.lost.wait(), ttl_s=60)
            print(cp._auto_closer._compute_stop_timeout_s())
            cp.task("c", "@yearly", grace_s=300)(print)
            print(cp._auto_closer._compute_stop_timeout_s())
    """)
    assert [*map(float, result.stdout.split())] == [70, 45, 70, 325, 45, 70, 325], result.stderr


@pytest.mark.parametrize(
    "start_work",
    [
        "view.elect('a', work)",
        "view.control('a', lambda key, _: work(), keys=lambda: ['key'])",
    ],
    ids=["election", "controller"],
)
def test_sigterm_lets_the_other_work_of_a_client_finish(start_work: str) -> None:
    with ControlPlane.open(data_dir="server") as node:
        result = terminate(
            f"cp = Client({node.address!r})",
            """
            view = cp.within(60)
            started = threading.Event()

            def work():
                started.set()
                wait(lambda: cp._is_closing)
                print("finished")
            """,
            start_work,
            "started.wait(); block()",
        )
        assert (result.returncode, result.stdout) == (-signal.SIGTERM, "finished\n"), result.stderr
        assert not node.locks.list()


@pytest.mark.parametrize("is_installed_first", [False, True])
def test_own_handler_wins_even_if_it_calls_its_predecessor(is_installed_first: bool) -> None:
    install = "previous = signal.signal(signal.SIGTERM, handle)"
    result = terminate(
        """
        signals = []

        def handle(*arguments):
            if callable(previous):
                previous(*arguments)
            signals.append(True)
        """,
        *([install, OPENERS["open"]] if is_installed_first else [OPENERS["open"], install]),
        """
        Path("ready").touch()
        wait(lambda: signals)
        cp.settings.put("drained", True)
        cp.close()
        assert signal.getsignal(signal.SIGTERM) is handle
        """,
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    "program",
    [
        "ControlPlane.open(data_dir='state').close()",
        "ThreadPoolExecutor().submit(ControlPlane.open, data_dir='state').result()",
        "Client('unix:nowhere')",
        "import faulthandler; faulthandler.register(signal.SIGTERM); " + OPENERS["open"],
    ],
    ids=["closed", "other thread", "idle client", "handler in C"],
)
def test_no_handler_is_installed(program: str) -> None:
    result = run(program, "assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL")
    assert result.returncode == 0, result.stderr
