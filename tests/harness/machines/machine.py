"""A disposable copy of this machine with its own systemd, for installation tests."""

from __future__ import annotations

import os
import pty
import select
import subprocess
import uuid
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.harness.polling import wait

BOOT = Path(__file__).with_name("boot.sh")
NAMESPACES = ("--mount", "--pid", "--net", "--ipc", "--uts", "--cgroup")
BOOT_S = 30.0
SILENCE_S = 120.0  # After this long, a command is taken to wait for an unexpected answer.
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}


class Machine:
    """A machine that runs commands as in a login shell.

    Attributes:
        pid: The process id of its systemd, which changes at each boot.
        user: The user who runs the commands.
    """

    def __init__(self, disk: Path, group: Path, share: Path | None) -> None:
        self.disk = disk
        self.pid = 0
        self.user = "root"
        self._group = group
        self._share = share
        self._process: subprocess.Popen[bytes] | None = None

    def power_on(self, target: str = "multi-user.target") -> None:
        """Boot the machine. Its enabled services may still be starting afterwards."""
        self._group.mkdir()
        inside = f'echo $$ > "{self._group}/cgroup.procs"; exec unshare "$@"'
        words = ["bash", "-c", inside, "-", *NAMESPACES, "--fork", "--kill-child", "--propagation"]
        self._process = subprocess.Popen(
            [*words, "private", BOOT, self.disk, target, self._share or ""]
        )
        self.pid = _wait_for_child(self._process.pid)
        wait(lambda: self.run("systemctl is-active basic.target").stdout == "active\n", BOOT_S)

    def cut_power(self) -> None:
        """Kill every process of the machine, unless it is off. Its disk keeps unsynced writes."""
        if self._process is None:
            return
        self._process.kill()
        self._process.wait()
        self._process = None
        wait(lambda: "populated 0" in (self._group / "cgroup.events").read_text(), BOOT_S)
        for path, _, _ in os.walk(self._group, topdown=False):
            Path(path).rmdir()

    def locate(self, path: str) -> Path:
        """Return where the test finds an absolute path of this machine."""
        return Path(f"/proc/{self.pid}/root{path}")

    def _enter(self, command: str, *, online: bool = False) -> list[str]:
        spaces = ["--mount", "--pid", "--root", "--wdns=/root", *([] if online else ["--net"])]
        shell = ["bash", "-c", command]
        if self.user != "root":
            home = f"/home/{self.user}"
            login = ["setpriv", f"--reuid={self.user}", f"--regid={self.user}", "--init-groups"]
            shell = [*login, "env", f"--chdir={home}", f"HOME={home}", *shell]
        return ["nsenter", f"--target={self.pid}", *spaces, *shell]

    def run(self, command: str, *, online: bool = False) -> subprocess.CompletedProcess[str]:
        """Run a command. With `online`, it uses the real machine's network."""
        kept = {name: text for name, text in os.environ.items() if name.startswith("PIP_")}
        words = self._enter(command, online=online)
        return subprocess.run(words, capture_output=True, text=True, check=False, timeout=500,
                              env={**ENVIRONMENT, **kept}, stdin=subprocess.DEVNULL)  # fmt: skip

    def must(self, command: str, *, online: bool = False) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.run(command, online=online)
        assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def run_at_terminal(self, command: str, answers: Mapping[str, str]) -> str:
        """Run a command that must succeed on a terminal, and return what it displayed.

        `answers` maps a part of each question that may appear to the line that is typed then.
        """
        keyboard, terminal = pty.openpty()
        screen = ""
        unused = dict(answers)
        process = subprocess.Popen(
            self._enter(command), stdin=terminal, stdout=terminal, stderr=terminal,
            env=ENVIRONMENT, start_new_session=True,
        )  # fmt: skip
        os.close(terminal)
        with suppress(OSError):  # Reading fails once the command has closed the terminal.
            while select.select([keyboard], [], [], SILENCE_S)[0]:
                screen += os.read(keyboard, 4096).decode(errors="replace").replace("\r", "")
                line = screen.rpartition("\n")[2]
                question = next((part for part in unused if part in line), None)
                if question and line.endswith(": "):
                    os.write(keyboard, f"{unused.pop(question)}\n".encode())
            process.kill()
        exit_code = process.wait()
        os.close(keyboard)
        assert exit_code == 0, f"{command}: {exit_code}\n{screen}"
        return screen

    def wait_for(self, text: str, command: str) -> None:
        """Wait until `command` prints `text`."""
        wait(lambda: text in self.must(command), BOOT_S)


@contextmanager
def booted(
    directory: Path, *, size: str = "3g", share: Path | None = None, image: Machine | None = None
) -> Iterator[Machine]:
    """Boot a machine, and discard it after the block. Requires root.

    Args:
        directory: A new directory for the machine.
        size: The size of its disk, which is in memory.
        share: A directory that the machine sees as /share.
        image: A machine that is switched off, whose disk the new one starts with.
    """
    disk = directory / "disk"
    groups = directory / "groups"
    with ExitStack() as stack:
        stack.enter_context(_mounted(disk, "-t", "tmpfs", "-o", f"size={size}", "disk"))
        stack.enter_context(_mounted(groups, "-t", "cgroup2", "cgroup2"))
        machine = Machine(disk, groups / f"heroctl-test-{uuid.uuid4().hex}", share)
        stack.callback(machine.cut_power)
        if image is None:
            machine.power_on("basic.target")  # Nothing is enabled yet, and this is faster.
        else:
            subprocess.run(["cp", "--archive", image.disk / "upper", disk], check=True)
            machine.power_on()
        yield machine


@contextmanager
def _mounted(point: Path, *options: str) -> Iterator[None]:
    point.mkdir(parents=True)
    subprocess.run(["mount", *options, point], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", point], check=True)


def _wait_for_child(pid: int) -> int:
    def child() -> int:
        with suppress(OSError):
            found = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
            return int(found[0]) if found else 0
        return 0

    return wait(child, BOOT_S)
