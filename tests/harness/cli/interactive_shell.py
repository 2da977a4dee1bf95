"""An interactive shell on a pseudo-terminal, into which a test types the manual's commands."""

from __future__ import annotations

import os
import pty
import re
import signal
import subprocess
import termios
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.harness.cli.terminal import read_terminal
from tests.harness.polling import DEADLINE_S, wait

# No startup file is read, and no line editor redraws the screen. The prompt shows the exit code.
SHELLS = {
    "bash": ["env", "PS1=<exit $?>", "bash", "--norc", "--noediting", "-i"],
    "zsh": ["env", "PS1=<exit %?>", "zsh", "--no-rcs", "--no-zle", "--no-prompt-sp", "-i"],
}


class InteractiveShell:
    """The keyboard and the screen of one terminal."""

    def __init__(self, leader: int, session: int) -> None:
        self.screen = ""
        self._leader = leader
        self._session = session
        self._typed_at = 0

    def record_screen(self) -> None:
        for part in read_terminal(self._leader):
            self.screen += part.replace("\r", "")

    def type_line(self, line: str) -> None:
        self._typed_at = len(self.screen)
        os.write(self._leader, f"{line}\n".encode())

    def expect(self, pattern: str, timeout_s: float = DEADLINE_S) -> re.Match[str]:
        """Wait until a pattern appears after the last line that was typed."""
        return wait(lambda: re.search(pattern, self.screen[self._typed_at :]), timeout_s, 0.05)

    def wait_for_prompt(self) -> tuple[int, str]:
        """Return the exit code and the output of the last command."""
        prompt = self.expect(r"<exit (\d+)>")
        return int(prompt[1]), prompt.string[: prompt.start()]

    def run(self, line: str) -> tuple[int, str]:
        self.type_line(line)
        return self.wait_for_prompt()

    def interrupt(self) -> None:
        """Press Ctrl-C, and wait for the command to end."""
        os.write(self._leader, b"\x03")
        self.wait_for_prompt()

    def list_processes(self) -> list[int]:
        """Return the ids of the terminal's processes, other than the shell."""
        pids = []
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with suppress(ProcessLookupError):
                if pid != self._session and os.getsid(pid) == self._session:
                    pids.append(pid)
        return pids


@contextmanager
def open_shell(name: str, directory: Path, env: dict[str, str]) -> Iterator[InteractiveShell]:
    """Start a shell with job control on a terminal of 100 columns."""
    leader, follower = pty.openpty()
    termios.tcsetwinsize(follower, (50, 100))
    # A test run in the background ignores SIGINT, and the shell's commands would inherit that.
    command = ["setsid", "--ctty", "env", "--default-signal", *SHELLS[name]]
    with subprocess.Popen(
        command, stdin=follower, stdout=follower, stderr=follower, cwd=directory, env=env
    ) as process:
        os.close(follower)
        shell = InteractiveShell(leader, process.pid)
        threading.Thread(target=shell.record_screen, daemon=True).start()
        try:
            shell.wait_for_prompt()
            yield shell
        finally:
            print(shell.screen)
            for pid in shell.list_processes():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)
            process.kill()
