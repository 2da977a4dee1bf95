"""Run a program under a container's limits, and read what it uses. Requires root."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import tempfile
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.helpers.process_memory import list_children, read_status_mb, resident_mb
from heroctl_core.limits import MIB
from tests.harness.injectors.small_disk import SmallDisk
from tests.harness.polling import wait
from tests.harness.sites.readme_site import Machine

# Only the mounts that the program gets stay writable. Python would otherwise put its temporary
# files into one of these directories.
_MAKE_READ_ONLY: Final = """
mkdir -p state
mount --bind state state
mount -o remount,bind,ro /
for directory in /tmp /var/tmp "$PWD"; do
    mount --rbind "$directory" "$directory"
    mount -o remount,bind,ro "$directory"
done
cd "$PWD"
"""


@dataclass(frozen=True, slots=True)
class ContainerLimits:
    """The limits of each container. None is no limit, and `tmp_mib=0` is no temporary directory."""

    millicores: int | None
    memory_mib: int | None
    pids: int | None
    tmp_mib: int


class ContainerUsage(NamedTuple):
    """What a program and its child processes use at one moment."""

    memory_mb: float = 0
    threads: float = 0
    disk_mb: float = 0
    tmp_mb: float = 0


class Container:
    """A machine with a read-only root, and a control group for each limit, until `stack` closes."""

    def __init__(self, machine: Machine, limits: ContainerLimits, stack: ExitStack) -> None:
        self.machine = machine
        self._limits = limits
        self._tmp = SmallDisk(machine.directory / "tmp", limits.tmp_mib)
        if limits.tmp_mib:
            self._tmp.mount()
            stack.callback(self._tmp.unmount)
        wanted = {"cpu": limits.millicores, "memory": limits.memory_mib, "pids": limits.pids}
        self._groups = {name: _create_group(name, stack) for name in wanted if wanted[name]}
        if limits.memory_mib:
            self._set("memory.limit_in_bytes", limits.memory_mib * MIB)
        if limits.pids:
            self._set("pids.max", limits.pids)

    def start(self, program: str) -> None:
        """Start the program, with as many arenas as glibc allows on a host with 64 cores."""
        files = [shlex.quote(f"{group}/cgroup.procs") for group in self._groups.values()]
        script = [_MAKE_READ_ONLY, *(f"echo $$ > {file}" for file in files), 'exec env "$@"']
        launcher = ["unshare", "--mount", "sh", "-ec", "\n".join(script), "sh"]
        launcher += ["MALLOC_ARENA_MAX=512", f"TMPDIR={self._tmp.directory}"]
        launcher += [f"PYTHONPATH={os.environ.get('PYTHONPATH', '')}"]  # This selects the wheel.
        self.machine.start(program, launcher)

    def throttle(self, *, is_on: bool) -> None:
        """Apply or lift the CPU limit, which is a quota for every 100 ms."""
        if self._limits.millicores:
            self._set("cpu.cfs_quota_us", self._limits.millicores * 100 if is_on else -1)

    def read_cpu_s(self) -> float:
        """Return the CPU time of the program and its finished children, or 0 before its start."""
        if self.machine.process is None:
            return 0.0
        fields = Path(f"/proc/{self.machine.process.pid}/stat").read_text().rpartition(")")[2]
        return sum(map(int, fields.split()[11:15])) / os.sysconf("SC_CLK_TCK")

    def read_usage(self) -> ContainerUsage:
        """Return the usage, or zeros if a process or a file has just disappeared."""
        if self.machine.process is None:
            return ContainerUsage()
        pid = self.machine.process.pid
        with suppress(OSError, LookupError):
            # Until a child runs its own program, it reports the memory of its parent.
            children = [c for c in list_children(pid) if _read_command(c) != _read_command(pid)]
            files = (self.machine.directory / "state").rglob("*")
            return ContainerUsage(
                # The children map the same libraries, which a control group counts once.
                resident_mb(pid) + sum(read_status_mb(child, "RssAnon") for child in children),
                sum(len([*Path(f"/proc/{each}/task").iterdir()]) for each in (pid, *children)),
                sum(file.stat().st_blocks for file in files) * 512 / 1e6,
                shutil.disk_usage(self._tmp.directory).used / 1e6 if self._limits.tmp_mib else 0,
            )
        return ContainerUsage()

    def _set(self, name: str, value: int) -> None:
        (self._groups[name.partition(".")[0]] / name).write_text(str(value))


def _read_command(pid: int) -> bytes:
    return Path(f"/proc/{pid}/cmdline").read_bytes()


def _create_group(controller: str, stack: ExitStack) -> Path:
    """Create a control group below this process's own, so that its limits still apply."""
    pattern = rf"(?m)^\d+:[^:]*\b{controller}\b[^:]*:(.*)$"
    own = re.search(pattern, Path("/proc/self/cgroup").read_text())
    if own is None:
        raise SystemExit(f"a {controller} limit needs cgroup v1; omit it to measure the usage")
    parent = f"/sys/fs/cgroup/{controller}{own[1]}"
    group = Path(tempfile.mkdtemp(prefix="heroctl-bench-", dir=parent))
    stack.callback(wait, lambda: _try_to_remove_group(group))
    return group


def _try_to_remove_group(group: Path) -> bool:
    with suppress(OSError):  # The group is busy until its last thread has ended.
        for pid in (group / "cgroup.procs").read_text().split():
            os.kill(int(pid), signal.SIGKILL)
        group.rmdir()
    return not group.exists()
