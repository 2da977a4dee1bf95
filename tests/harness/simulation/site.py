"""Real nodes and the real command line, with buckets in memory and in simulated time.

Each cluster has one node. Machines cannot reach each other, so they meet only at the buckets.
"""

from __future__ import annotations

import errno
import io
import json
import logging
import os
import shlex
import shutil
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import (
    ExitStack,
    closing,
    contextmanager,
    redirect_stderr,
    redirect_stdout,
    suppress,
)
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, NoReturn
from unittest.mock import patch

from heroctl_cli import main
from heroctl_cli.setup import node_options
from heroctl_core import ControlPlane
from heroctl_core.backup.storage import factory, watchdog
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.base.threads import companions
from heroctl_core.base.threads.process_end import AutoCloser
from heroctl_core.config.load import load_with_origins
from heroctl_core.config.model import Storage
from heroctl_core.errors import PartialCopy, StorageUnavailable
from heroctl_core.node.opening import wait_for_quorum
from heroctl_core.raft import runtime
from heroctl_core.raft.datadir.checks import read_header
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.raft.log.entries import MEMBERSHIP, encode_commands
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.members.membership import MemberSpec
from heroctl_core.raft.network import callers
from heroctl_core.raft.network.transport import Transport
from heroctl_core.state.commands import Command
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.view import View
from heroctl_core.values.alerts import Alert

from ..in_memory.memory_storage import MemoryStorage
from .invariants import Violation
from .outages import intercept_requests
from .threads import (
    end_process,
    get_process,
    let_time_pass,
    simulate_threads,
    start_process,
)

CLUSTER: Final = "shop"
YES: Final = f"--yes --confirm-cluster {CLUSTER}"
_SLOW_PAGES: Final = 12  # At a second each, they take longer than any tolerated silence.
_LOG_SEGMENT_BYTES: Final = 256 * 1024

log: Final = logging.getLogger("simulation")


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code and the output of a command."""

    code: int
    stdout: str
    stderr: str

    @property
    def json(self) -> Any:
        return json.loads(self.stdout)


class SimulatedSite:
    """The buckets and machines of one run.

    Attributes:
        is_continuous: Whether the cluster stores change segments as well as snapshots.
        storages: The objects, by bucket and prefix.
        slow: The buckets whose listings take several seconds.
        down: The buckets that answer every request with an error.
        refuses_upload: Whether the buckets refuse to store an object of this name.
        check_restore: Receives each successful restore, with the states before and after it.
        events: What has happened, for the message of a violation.
    """

    def __init__(self, directory: Path) -> None:
        self.is_continuous = True
        self.directory = directory
        self.kit = directory / "kit"
        self.storages = defaultdict[tuple[str, str], MemoryStorage](MemoryStorage)
        self.slow = set[str]()
        self.down = set[str]()
        self.refuses_upload: Callable[[str], bool] = lambda _: False
        self.check_restore: Callable[[str, View | None, View], None] | None = None
        self.events: list[str] = []
        self.machines: dict[str, SiteMachine] = {}

    def add_machine(self) -> SiteMachine:
        """Return a new machine without any files."""
        machine = SiteMachine(self, len(self.machines) + 1)
        self.machines[machine.name] = machine
        return machine

    def create_cluster(self, buckets: Mapping[str, str]) -> SiteMachine:
        """Set up and start a cluster. `buckets` has the bucket of each destination."""
        machine = self.add_machine()
        machine.require(f"init --cluster {CLUSTER} --kit {self.kit} {machine.address_option}")
        machine.start()
        machine.share_destinations(buckets)
        machine.require(f"key confirm {self.kit}")
        return machine

    def copy_bucket(self, source: str, target: str) -> None:
        for prefix in ("", factory.CHANGES, factory.CLAIMS):
            self.storages[target, prefix]._objects.update(self.storages[source, prefix]._objects)

    def record(self, event: str) -> None:
        log.info("== %s", event)
        self.events.append(event)

    def digest(self) -> str:
        """Return a hash of when each object was stored. Its bytes include this host's metrics."""
        times = [
            entry.modified_ms for storage in self.storages.values() for entry in storage.list()
        ]
        return sha256(repr(sorted(times)).encode()).hexdigest()

    def fail(self, violation: str) -> NoReturn:
        raise Violation(f"{violation} after {', '.join(self.events)}")

    def open_storage(self, config: Storage, *_: object) -> BackupStorage:
        """Stand in for the S3 adapter."""
        bucket = str(config.bucket)

        def send_request(operation: str, name: str) -> None:
            sender = self.machines.get(get_process())
            if bucket in self.down or (sender and sender.is_dead):
                raise StorageUnavailable(f"{config.name}: connection refused")
            if operation.startswith("put") and self.refuses_upload(name):
                raise StorageUnavailable(f"{config.name}: 503 Service Unavailable")
            if operation.startswith(("put", "delete")):
                log.info("%s: %s %s/%s", get_process(), operation, bucket, name)
            if operation == "list" and bucket in self.slow and config.prefix == factory.CHANGES:
                for _ in range(_SLOW_PAGES):
                    let_time_pass(1)
                    watchdog.report_activity()  # The S3 client does this for every response.

        view = MemoryStorage(config.name)
        view._objects = self.storages[bucket, config.prefix]._objects
        return intercept_requests(view, send_request)


class SiteMachine:
    """A directory with a node's files, the node if it runs, and a shell."""

    def __init__(self, site: SimulatedSite, number: int) -> None:
        self._site = site
        self.name = f"machine-{number}"
        self.address_option = f"--address 127.0.0.1:{20_000 + 2 * number} --name {self.name}"
        self.directory = site.directory / self.name
        self.directory.mkdir()
        self._config_file = self.directory / "server.yaml"
        self._data_dir = self.directory / "data"
        self._node: ControlPlane | None = None
        self.is_dead = False

    @property
    def is_running(self) -> bool:
        return self._node is not None

    @property
    def node(self) -> ControlPlane:
        assert self._node is not None, f"{self.name} is not running"
        return self._node

    def start(self, wait_s: float = 30) -> None:
        """Start the node as `heroctl server` does, but serve only its Unix socket."""
        config = load_with_origins(self._config_file).config
        self.is_dead = False
        with start_process(self.name):
            self._node = ControlPlane(config, alone=False, bootstrap=False)
            self._node._node_runner.start()
            self._node._serving.listen(config, on_socket=True, on_network=False)
        wait_for_quorum(self._node._runtime, wait_s)

    def kill(self) -> None:
        """Stop the node without letting it upload anything more."""
        self.is_dead = True
        if self._node is not None:
            with suppress(PartialCopy):  # A server only logs it.
                self._node.close()
            self._node = None
        end_process(self.name)

    def save_image(self) -> None:
        """Copy the disk of the running machine."""
        image = self.directory.with_suffix(".image")
        shutil.copytree(self.directory, image, ignore=shutil.ignore_patterns("*.sock"))

    def boot_image(self) -> None:
        """Roll the machine back to its image."""
        self.load_image()
        self.start()

    def load_image(self) -> None:
        """Stop the machine, and replace its disk with the image."""
        self.kill()
        shutil.rmtree(self.directory)
        self.directory.with_suffix(".image").rename(self.directory)

    def discard_data(self) -> None:
        """Stop the machine, and delete its data directory."""
        self.kill()
        shutil.rmtree(self._data_dir)

    def become_survivor(self, *commands: Command) -> None:
        """Rewrite the stopped node's log as that of a follower whose two peers are lost.

        The leader has acknowledged `commands`, but the power failed before this node learned that.
        """
        with closing(DataDirectory.open_existing(self._data_dir)) as data_dir:
            assert data_dir.header is not None
            directory = data_dir.generation_directory
            stored = read_stored_state(directory, data_dir.header, include_uncommitted=True)
            members = stored.configuration
            for number in (1, 2):
                peer = MemberSpec(f"lost-{number}", f"127.0.0.1:{19_000 + number}", voter=True)
                members = members.with_member(f"{number}" * 32, peer)
            now_ms = int(time.time() * 1000)
            with closing(RaftLog.open(directory / "log")) as raft_log:
                term = raft_log.last_term
                raft_log.append(bytes([MEMBERSHIP]) + members.encode(), stored.index + 1, term)
                raft_log.set_commit(raft_log.last_index)
                for command in commands:
                    envelope = encode(Envelope(os.urandom(16), now_ms, "root", "test", command))
                    entry = encode_commands(now_ms, [envelope])
                    raft_log.append(entry, raft_log.last_index + 1, term)
                raft_log.sync()

    def run(self, command: str) -> CommandResult:
        """Run `heroctl COMMAND` without a terminal."""
        stdout = io.StringIO()
        stderr = io.StringIO()
        os.environ["HEROCTL_CONFIG"] = str(self._config_file)
        is_restore = command.startswith(("recover ", "snapshot restore "))
        check = self._site.check_restore if is_restore else None
        before = self._read_state() if check else None
        with redirect_stdout(stdout), redirect_stderr(stderr):
            code = main.run(shlex.split(command))
        result = CommandResult(code, stdout.getvalue(), stderr.getvalue())
        log.info("%s$ heroctl %s\n%s%s", self.name, command, result.stderr, result.stdout)
        if check and not code:
            after = self._read_state()
            assert after is not None
            check(command, before, after)
        return result

    def _read_state(self) -> View | None:
        """Return the state after the whole log, or None if the machine has none."""
        if self._node is not None and self._node.status().raft.role == "leader":
            return self._node._runtime.machine.view()
        if not (current := self._data_dir / "CURRENT").exists():
            return None
        directory = self._data_dir / "generations" / current.read_text().strip()
        header = read_header(directory / "header.json")
        return read_stored_state(directory, header, include_uncommitted=True).machine.view()

    def require(self, command: str) -> CommandResult:
        """Run a command that has no reason to fail."""
        result = self.run(command)
        if result.code:
            self._site.fail(f"needless refusal: heroctl {command}: {result.stderr!r}")
        return result

    def share_destinations(self, buckets: Mapping[str, str]) -> None:
        """Back up to these buckets, which are given by destination name."""
        storage = [{"type": "s3", "name": name, "bucket": each} for name, each in buckets.items()]
        backup = {"enabled": True, "storage": storage}
        if self._site.is_continuous:
            backup["continuous"] = {"every_s": 2}
        file = self.directory / "shared.yaml"
        file.write_text(json.dumps({"backup": backup}))
        self.require(f"config share {file}")

    def is_active(self) -> bool:
        """Return whether the node is confirmed and not paused, so that it may store backups."""
        if self._node is None:
            return False
        status = self._node.status()
        return status.raft.fencing == "serving" and not status.is_paused

    def read_alerts(self) -> tuple[Alert, ...]:
        self.node.alerts._evaluate()
        return self.node.alerts.current


class _UnpluggedTransport(Transport):
    """A Raft transport that neither listens nor dials."""

    def __init__(self, listen: str | None, *arguments: Any) -> None:
        super().__init__(None, *arguments)
        self.address = listen or ""

    def set_dial_addresses(self, *_: object) -> None:
        pass


class _DefectCollector(logging.Handler):
    """Collects the unexpected exceptions that a node's threads log and survive."""

    def __init__(self) -> None:
        super().__init__()
        self.defects: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.defects.append(f"{record.getMessage()}: {record.exc_info[1]!r}")


def _set_file_time(fd: int) -> None:
    """Date a file by the simulated clock, instead of syncing it."""
    os.utime(fd, (time.time(), time.time()))


@contextmanager
def open_site(seed: str, directory: Path) -> Iterator[SimulatedSite]:
    """Yield an empty site. Inside the block, only sockets in `directory` can be reached."""
    site = SimulatedSite(directory)
    collector = _DefectCollector()
    real_connect = socket.socket.connect

    def connect(connection: socket.socket, address: Any) -> None:
        if not str(address).startswith(str(directory)):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        real_connect(connection, address)

    with ExitStack() as stack:
        for context in (
            simulate_threads(seed),
            patch.object(factory, "S3Storage", site.open_storage),
            patch.object(runtime, "Transport", _UnpluggedTransport),
            # Simulated processes must share no thread, because a crash halts all of its own.
            patch.multiple(companions, _IDLE_MAX=0, _idle=[]),
            # A simulated process neither exits nor receives signals.
            patch.object(AutoCloser, "register", lambda _: None),
            patch.object(socket.socket, "connect", connect),
            patch.object(callers, "listen_for_caller", lambda *_: None),
            patch.object(node_options, "_check_can_listen", lambda _: None),
            patch.object(logging.getLogger("heroctl"), "handlers", [collector]),
            patch.multiple(os, fsync=_set_file_time, fdatasync=lambda _: None),
            patch.dict(RaftLog.create.__kwdefaults__, segment_bytes=_LOG_SEGMENT_BYTES),
            patch.dict(os.environ, {"HOME": str(directory)}, clear=True),
            patch("sys.stdin", io.StringIO()),
        ):
            stack.enter_context(context)
        try:
            yield site
            for defect in collector.defects:
                site.fail(f"a defect: {defect}")
        finally:
            for machine in site.machines.values():
                machine.kill()
