"""Run jobs as plain processes of the agent's user, without any isolation.

Each instance has a directory. It counts as running while its processes hold the file lock that they
inherited, so a process id that was reused after a reboot is never mistaken for it.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ..errors import FileFault
from ..toolkit.files import write_atomic
from .drivers import LOG_LIMIT_BYTES, DriverError, Instance, InstanceConfig, decode_secret_variables

if sys.platform != "win32":
    import fcntl

_KILL_TIMEOUT_S: Final = 5.0
_POLL_S: Final = 0.02
# This shell leads the process group and outlives the agent. It records the group's id and the
# command's exit code, and then kills whatever the command left behind.
_WRAPPER: Final = 'trap : TERM; echo $$ > "$0/pid"; "$@"; echo $? > "$0/exit"; kill -KILL 0'


class ProcessDriver:
    """A driver that keeps its instances and volumes in `directory`, which nothing else may use."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        # This also keeps a test of a file lock from colliding with a start.
        self._lock = threading.Lock()
        configs = map(_read_config, directory.glob("*/config"))
        self._configs = {config.name: config for config in configs}
        self._children: list[subprocess.Popen[bytes]] = []

    def list_instances(self, job: str | None = None) -> list[Instance]:
        """Return the instances of one job, or of all, and rotate their logs if they are full."""
        with self._lock:
            self._children = [child for child in self._children if child.poll() is None]
            configs = [config for config in self._configs.values() if job in (None, config.job)]
            for config in configs:
                _rotate_log(self._directory / config.name / "output.log")
            return [self._inspect(config) for config in configs]

    def create(self, config: InstanceConfig, secrets: Mapping[str, bytes]) -> None:
        """Create the instance's directory, and store its environment there."""
        spec, directory = config.version.spec, self._directory / config.name
        env = {"PATH": os.environ.get("PATH", os.defpath), "BIND_ADDRESS": config.address}
        for volume in spec.volumes:
            path = self._directory / "volumes" / config.get_volume_name(volume.name)
            path.mkdir(parents=True, exist_ok=True)
            env["VOLUME_" + volume.name.upper().replace("-", "_").replace(".", "_")] = str(path)
        env |= config.build_environment(config.host_ports)
        env |= decode_secret_variables(config, secrets)
        (directory / "work").mkdir(parents=True, exist_ok=True)
        write_atomic(directory / "env", json.dumps(env).encode())
        write_atomic(directory / "config", config.serialize().encode())
        with self._lock:
            self._configs[config.name] = config

    def start(self, config: InstanceConfig) -> None:
        """Start the command in a new session."""
        directory = self._directory / config.name
        env = _read_environment(directory / "env")
        with self._lock, (directory / "lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for name in ("pid", "exit"):
                (directory / name).unlink(missing_ok=True)
            os.utime(lock.fileno())  # This is the time of the start.
            with (directory / "output.log").open("ab") as output:
                child = subprocess.Popen(
                    ["/bin/sh", "-c", _WRAPPER, directory, *config.version.spec.command],
                    cwd=directory / "work",
                    env=env,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    pass_fds=[lock.fileno()],
                    start_new_session=True,
                )
            self._children.append(child)

    def stop(self, config: InstanceConfig, timeout_s: float) -> None:
        """Send SIGTERM to the instance's process group, and SIGKILL after `timeout_s`."""
        if not (
            self._signal_and_wait(config, signal.SIGTERM, timeout_s)
            or self._signal_and_wait(config, signal.SIGKILL, _KILL_TIMEOUT_S)
        ):
            raise DriverError("a process survived SIGKILL; the command must not start a daemon")

    def remove(self, config: InstanceConfig) -> None:
        """Delete the instance's directory."""
        directory = self._directory / config.name
        with self._lock:
            (directory / "config").unlink(missing_ok=True)
            del self._configs[config.name]
        if directory.exists():
            shutil.rmtree(directory)

    def _signal_and_wait(self, config: InstanceConfig, number: int, timeout_s: float) -> bool:
        """Send one signal to the instance, and return whether it has exited within `timeout_s`."""
        pid_file = self._directory / config.name / "pid"
        deadline_s, is_sent = time.monotonic() + timeout_s, False
        while True:
            with self._lock:
                if not self._inspect(config).is_running:
                    return True
            # An instance that has only just started may not have recorded its id yet.
            if not is_sent and (group := _read_number(pid_file)):
                is_sent = True
                try:
                    os.killpg(group, number)
                except ProcessLookupError:
                    pid_file.unlink()  # The id is free, so it must never be signaled again.
            if time.monotonic() >= deadline_s:
                return False
            time.sleep(_POLL_S)

    def _inspect(self, config: InstanceConfig) -> Instance:
        directory = self._directory / config.name
        if not directory.exists():  # An error here would stop the supervision of all jobs.
            return Instance(config, False, 0.0)
        with (directory / "lock").open("a") as lock:
            started_s = os.fstat(lock.fileno()).st_mtime
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return Instance(config, True, started_s)
            # A child that another thread is starting could otherwise hold the lock until its exec.
            fcntl.flock(lock, fcntl.LOCK_UN)
        return Instance(config, False, started_s, _read_number(directory / "exit"))


def _read_config(path: Path) -> InstanceConfig:
    try:
        return InstanceConfig.parse(path.read_text())
    except ValueError:
        hint = "stop the process group in the file pid beside it, and delete that directory"
        raise FileFault(f"{path} is damaged", hint=hint) from None


def _read_environment(path: Path) -> dict[str, str]:
    try:
        return dict(json.loads(path.read_bytes()))
    except (FileNotFoundError, TypeError, ValueError):
        raise DriverError(f"the file {path.name} is missing or damaged in {path.parent}") from None


def _read_number(path: Path) -> int | None:
    try:
        return int(path.read_text())
    except (FileNotFoundError, ValueError):
        return None


def _rotate_log(path: Path) -> None:
    """Move the end of a full log to a second file. The process appends to the emptied one."""
    limit_bytes = LOG_LIMIT_BYTES // 2
    if path.exists() and path.stat().st_size > limit_bytes:
        with path.open("r+b") as file:
            file.seek(-limit_bytes, os.SEEK_END)
            recent = file.read(limit_bytes)
            file.truncate(0)
        path.with_suffix(".log.1").write_bytes(recent)
