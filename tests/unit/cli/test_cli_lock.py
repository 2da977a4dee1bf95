"""`heroctl lock`: one command at a time in the cluster, ended before another one may begin."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.errors import OutcomeUnknown
from heroctl_core.locks.lock import Lock
from heroctl_core.locks.session import LockSession
from tests.harness.memory_node import ServedNode
from tests.harness.polling import wait


@contextmanager
def begun(*words: str) -> Iterator[subprocess.Popen[str]]:
    """`heroctl lock WORDS...` in a process of its own."""
    command = [sys.executable, "-m", "heroctl_cli", "lock", *words]
    pipes: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, **pipes, stderr=subprocess.PIPE, text=True) as process:
        yield process
        process.kill()


def told(process: subprocess.Popen[str]) -> str:
    """Its next line."""
    assert process.stdout is not None
    return process.stdout.readline().strip()


@pytest.fixture
def other(served: ServedNode) -> Iterator[LockSession]:
    session = LockSession(served.node.leases, "web-2")
    yield session
    session.close()


SHOW = "import os, sys; print(os.environ['HEROCTL_LOCK_FENCE'], *sys.argv[1:]); sys.exit(7)"


def test_a_command_runs_under_the_lock_and_gives_its_code(served: ServedNode) -> None:
    """Its words are its own; the lock is free afterwards."""
    words = (sys.executable, "-c", SHOW, "--wait", "--addr", "--", "x")
    with begun("deploy", "--ttl", "5", "--", *words) as process:
        out, err = process.communicate(timeout=30)
    assert (process.returncode, out, err) == (7, "1 --wait --addr -- x\n", "")
    assert served.node.locks.list() == []
    with begun("deploy", "--", "no-such-command") as process:
        _, err = process.communicate(timeout=30)
    assert (process.returncode, err) == (127, "error: no-such-command: no such file or directory\n")


def test_a_lock_that_is_held_is_shown_waited_for_and_broken(
    cli: Callable[..., Any], served: ServedNode, other: LockSession
) -> None:
    """`--wait 0` gives up at once, with the code that a script asks for."""
    assert cli("lock", "list").err == "no lock is held\n"
    held = other.acquire("deploy", note="of May")
    shown = cli("lock", "list").out.splitlines()[1]
    assert shown.startswith("deploy  web-2 ") and " of May " in shown
    refused = cli("lock", "deploy", "--wait", 0, "--", "true")
    assert (refused.code, refused.err) == (14, "error: lock deploy is held by web-2\n")
    assert cli("lock", "--wait", 0, "deploy", "--conflict-exit-code", 75, "true").code == 75
    assert "--yes" in cli("lock", "break", "deploy").err
    assert (
        cli("lock", "break", "deploy", "--yes").out
        == "lock deploy: will be released when its TTL expires\n"
    )
    with begun("deploy", "--", "echo", "mine") as process:
        assert process.stderr is not None
        assert process.stderr.readline() == "waiting: lock deploy is held by web-2\n"
        assert cli("lock", "break", "deploy", "--now", "--yes").out == "lock deploy: released\n"
        assert told(process) == "mine"
    held.release()


def test_whoever_may_wait_does_so_after_a_lost_answer(
    cli: Callable[..., Any], served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As without a quorum."""
    take, faults = LockSession.acquire, [OutcomeUnknown("no answer")]

    def lossy(session: LockSession, name: str, **more: Any) -> Lock:
        if faults:
            raise faults.pop()
        return take(session, name, **more)

    monkeypatch.setattr(LockSession, "acquire", lossy)
    done = cli("lock", "deploy", "--wait", 60, "--", "true")
    assert (done.code, done.err) == (0, "waiting: no answer\n")


LOOP = "trap 'echo asked' TERM; echo $$; while :; do sleep 0.1; done"


def test_a_command_ends_before_another_one_may_begin(
    served: ServedNode, other: LockSession
) -> None:
    """First it is asked to, then it is made to: it has lost its lock."""
    with begun("deploy", "--ttl", "5", "--", "sh", "-c", LOOP) as process:
        told(process)
        served.node.locks.drop("deploy")
        assert told(process) == "asked"
        other.acquire("deploy")
        assert process.wait(30) == 16


def runs(pid: int) -> bool:
    """By /proc, for the Pythons of conda-forge have no pidfd_open."""
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.mark.parametrize("script", [LOOP, "sleep 60 & echo $!; wait"])
def test_a_command_does_not_outlive_who_renews_its_lock(served: ServedNode, script: str) -> None:
    """Nobody would tell it that the lock is lost. What a script has begun ends, too."""
    with begun("deploy", "--", "sh", "-c", script) as process:
        child = int(told(process))
        assert runs(child)
        os.kill(process.pid, signal.SIGKILL)
        wait(lambda: not runs(child), 10)
