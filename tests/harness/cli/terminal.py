"""Run commands on a pseudo-terminal, and answer their prompts."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys
import termios
from collections.abc import Callable, Iterator
from typing import Any

from tests.harness.cli.subprocesses import WAIT_S, make_environment


def run_on_terminal(
    *words: object, typed: str, meanwhile: Callable[[], object] = lambda: None, **more: str
) -> tuple[int, str]:
    """Run a command on a terminal, answer its prompt, and return the exit code and screen.

    `meanwhile` is called while the prompt is waiting.
    """
    leader, follower = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "heroctl_cli", *map(str, words)],
        stdin=follower, stdout=follower, stderr=follower, env=make_environment(**more),
        start_new_session=True,
    )  # fmt: skip
    os.close(follower)
    screen = b""
    answered = False
    while True:
        try:
            part = os.read(leader, 4096)
        except OSError:  # A terminal raises this when the other side closes.
            break
        if not part:
            break
        screen += part
        if not answered and b"to restore:" in screen:
            meanwhile()
            os.write(leader, typed.encode() + b"\n")
            answered = True
    os.close(leader)
    return process.wait(WAIT_S), screen.decode().replace("\r\n", "\n")


def answer_on_terminal(command: list[str], answers: dict[str, str]) -> str:
    """Run a command on a pseudo-terminal, answer each prompt once, and return the screen."""
    leader, follower = pty.openpty()
    streams: dict[str, Any] = {"stdin": follower, "stdout": follower, "stderr": follower}
    with subprocess.Popen([sys.executable, "-m", "heroctl_cli", *command], **streams) as process:
        os.close(follower)
        screen = ""
        for part in read_terminal(leader):
            screen += part
            for prompt in [prompt for prompt in answers if prompt in screen]:
                os.write(leader, f"{answers.pop(prompt)}\n".encode())
    assert (process.returncode, answers) == (0, {}), screen
    return screen


def read_screen(*words: object, columns: int, cluster: str, **more: str) -> str:
    """Run a command on a terminal of that width, agree to everything, and return what remains."""
    leader, follower = pty.openpty()
    termios.tcsetwinsize(follower, (50, columns))
    streams: dict[str, Any] = {"stdin": follower, "stdout": follower, "stderr": follower}
    command = [sys.executable, "-m", "heroctl_cli", *map(str, words)]
    screen = ""
    with subprocess.Popen(command, env=make_environment(TERM="xterm", **more), **streams):
        os.close(follower)
        for part in read_terminal(leader):
            screen += part
            for prompt, answer in {"[y/N]: ": "y", "to restore: ": cluster}.items():
                if screen.endswith(prompt):
                    os.write(leader, f"{answer}\n".encode())
    # The line that shows progress is erased before anything else is printed.
    return re.sub(r".*\r|\x1b\[\d*K", "", screen.replace("\r\n", "\n"))


def read_terminal(leader: int) -> Iterator[str]:
    try:
        while part := os.read(leader, 4096):
            yield part.decode()
    except OSError:  # A terminal raises this when the other side closes.
        return
    finally:
        os.close(leader)
