"""A machine whose disk is a directory that can be recorded and replaced. It needs root."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Final

from heroctl_core import Client
from heroctl_core.base.files.names import PARTIAL_SUFFIX
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import Unreachable
from heroctl_core.node import wiring
from heroctl_core.services import rotation
from tests.harness.cli.subprocesses import make_environment
from tests.harness.forked import run_command, start_command
from tests.harness.polling import DEADLINE_S, wait

from .recorder import Recorder

SERVICE_USER: Final = 65534
CLUSTER: Final = "demo"
CONFIRMED: Final = ("--yes", "--confirm-cluster", CLUSTER)
HEROCTL: Final = (sys.executable, "-m", "heroctl_cli")
_AS_SERVICE: Final = (
    "setpriv",
    f"--reuid={SERVICE_USER}",
    f"--regid={SERVICE_USER}",
    "--clear-groups",
)
# With these, only `check_service_owns_its_files` notices a file of root's that is never written.
_MAY_READ_ALL: Final = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
_PRINTED_COMMAND: Final = re.compile(r"hint: run: sudo (chown .*)")


class Machine:
    """A node's files on `disk`, and the operator's commands, which run as root.

    With `has_service`, the server runs as another user, who owns the data and backup directories,
    as after scripts/install.
    """

    def __init__(self, directory: Path, *, has_service: bool) -> None:
        self.directory = directory  # Only `disk` loses power. The rest is other machines' files.
        self.has_service = has_service
        self.disk = directory / "disk"
        self.store = self.disk / "store"
        self.home = self.disk / "home"
        self.config = self.disk / "node" / "server.yaml"
        self.key_file = self.config.with_name("backup.key")
        self.kit = self.config.with_name("recovery-kit.txt")
        self.data_dir = self.config.with_name("data")
        self.address = _find_raft_address()
        self.env = make_environment(HEROCTL_CONFIG=str(self.config), HOME=str(directory))
        self._log = directory / "server.log"
        self._credentials = directory / "credentials"
        for path in (self.disk, self.home, self._credentials):
            path.mkdir(mode=0o755)
        self.store.mkdir(mode=0o700)
        if has_service:
            self.config.parent.mkdir(mode=0o755)
            self.data_dir.mkdir(mode=0o700)
            for path in (self.store, self.data_dir):
                os.chown(path, SERVICE_USER, SERVICE_USER)

    def add_neighbor(self, name: str) -> Machine:
        """Return another, empty machine. It replaces an earlier one of that name."""
        directory = self.directory / name
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        return Machine(directory, has_service=False)

    def try_run(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run a command of heroctl."""
        return run_command(*words, env=self.env, cwd=self.directory)

    def run(self, *words: object) -> str:
        """Run a command of heroctl that must succeed, and return its output."""
        done = self.try_run(*words)
        assert done.returncode == 0, f"{words} exited with {done.returncode}: {done.stderr}"
        return done.stdout

    def list_init_words(self) -> list[object]:
        return ["init", "--cluster", CLUSTER, "--address", self.address, "--backup", self.store]

    def list_join_words(self, member: Machine) -> list[object]:
        return ["join", member.address, "--address", self.address, "--key-file", member.kit]

    @contextmanager
    def serve(self, *, may_need_repair: bool = False) -> Iterator[Client]:
        """Run the server during the block, and then kill it.

        With `may_need_repair`, its first start may fail with a command for the operator.
        """
        if may_need_repair and self.has_service and not _can_service_import():
            # A server that may read everything would print this command only at its first write.
            subprocess.run(["chown", "-R", str(SERVICE_USER), self.data_dir], check=True)
        with ExitStack() as stack:
            client = stack.enter_context(self._create_client())
            has_started = self._try_start(stack, client)
            printed = _PRINTED_COMMAND.search(self._log.read_text())
            if not has_started and may_need_repair and printed:
                subprocess.run(shlex.split(printed[1]), check=True)
                has_started = self._try_start(stack, client)
            assert has_started, f"the server does not start: {self._log.read_text()}"
            yield client

    @contextmanager
    def serve_recorded(self, recorder: Recorder) -> Iterator[Client]:
        """Run the server under the recorder during the block."""
        with (
            recorder.run_in_background(self._build_server_command(), self._log),
            self._create_client() as client,
        ):
            wait(lambda: _responds(client))
            yield client

    def check_service_owns_its_files(self) -> None:
        if self.has_service:
            paths = (*self.data_dir.rglob("*"), *self.store.rglob("*"))
            # The service never opens a partial file of an interrupted command.
            needed = (path for path in paths if path.suffix != PARTIAL_SUFFIX)
            foreign = [path for path in needed if path.lstat().st_uid != SERVICE_USER]
            assert not foreign, f"the service does not own {foreign}"

    def _create_client(self) -> Client:
        return Client([f"unix:{self.data_dir}/heroctl.sock"], fail_fast=True).within(DEADLINE_S)

    def _try_start(self, stack: ExitStack, client: Client) -> bool:
        server = self._spawn_server()
        stack.callback(_kill_with_children, server)
        wait(lambda: server.poll() is not None or _responds(client), every_s=0.02)
        if server.returncode is not None:
            with self._log.open("a") as log:
                print(f"exit code {server.returncode}", file=log)
        return server.returncode is None

    def _spawn_server(self) -> subprocess.Popen[bytes]:
        """Fork the server, unless it needs a preloaded library or a capability."""
        self._log.write_text("")
        if "LD_PRELOAD" in self.env or (self.has_service and not _can_service_import()):
            with self._log.open("a") as log:
                command = self._build_server_command()
                return subprocess.Popen(
                    command, env=self.env, cwd="/", stdout=log, stderr=log, start_new_session=True
                )
        prepare = partial(_prepare_server, is_service=self.has_service)
        env = self.env | self._pass_credentials()
        return start_command(["server"], env, Path("/"), self._log, prepare)

    def _build_server_command(self) -> list[str]:
        variables = (f"{name}={value}" for name, value in self._pass_credentials().items())
        command = ["env", *variables, *HEROCTL, "server"]
        if not self.has_service:
            return command
        return [*_AS_SERVICE, *(() if _can_service_import() else _MAY_READ_ALL), *command]

    def _pass_credentials(self) -> dict[str, str]:
        """Give a service a copy of root's key, as systemd does, and return its variables."""
        if not self.has_service:
            return {}
        copy = shutil.copy(self.key_file, self._credentials)
        os.chown(copy, SERVICE_USER, SERVICE_USER)
        return {"CREDENTIALS_DIRECTORY": str(self._credentials)}


@contextmanager
def create_machine(*, has_service: bool = False) -> Iterator[Machine]:
    """Yield a machine in a temporary directory that other users can reach."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name).resolve()
        directory.chmod(0o755)
        yield Machine(directory, has_service=has_service)


def _responds(client: Client) -> bool:
    with suppress(Unreachable):
        return bool(client.get("/v1/status").body)
    return False


def _find_raft_address() -> str:
    """Return a free address whose port follows another free one, which the API takes."""
    while True:
        api_port, raft_port = find_free_ports(2)
        if raft_port == api_port + 1:
            return f"127.0.0.1:{raft_port}"


def _kill_with_children(server: subprocess.Popen[bytes]) -> None:
    """Kill a server and its helper processes, which would otherwise write into the next state."""
    server.kill()
    with suppress(ProcessLookupError):
        os.killpg(server.pid, signal.SIGKILL)
    server.wait()


def _prepare_server(*, is_service: bool) -> None:
    # With the defaults, a key change waits for ten seconds on each state.
    vars(rotation)["_IN_FLIGHT_WRITE_MS"] = 0
    vars(wiring)["INTERVAL_S"] = 0.5
    if is_service:
        os.setgroups([])
        os.setgid(SERVICE_USER)
        os.setuid(SERVICE_USER)


@cache
def _can_service_import() -> bool:
    """Check that neither the checkout nor Python is private to root."""
    return not subprocess.call([*_AS_SERVICE, sys.executable, "-P", "-c", "import heroctl_core"])
