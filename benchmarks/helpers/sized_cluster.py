"""Server processes that hold a state of a given size, and steady writes to them."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

from benchmarks.helpers.cluster import Serving, read_process_cpu_s, run_in_new_process
from benchmarks.helpers.preloaded_state import job_name
from benchmarks.helpers.process_memory import PeakSampler
from benchmarks.helpers.sized_state import MB, SizedState, build_text
from benchmarks.helpers.slow_link import SlowLink
from heroctl_core import Client
from heroctl_core.config.model import Backup, Config, Storage
from heroctl_core.errors import HeroctlError
from heroctl_core.state.outcome import Applied

DESTINATION: Final = "destination"
_POLL_S: Final = 0.05
_TIMED_POLL_S: Final = 0.005  # This is for waits that end a short measurement.
_TIMEOUT_BASE_S: Final = 180.0
_TIMEOUT_S_PER_MB: Final = 0.2
_QUIET_WINDOW_S: Final = 0.3
_QUIET_CPU_SHARE: Final = 0.05
_STEADY_NAMES: Final = 50
_WRITES_IN_FLIGHT: Final = 32


class OperationFailed(Exception):
    """An operation failed, or left a wrong state."""


class SizedCluster:
    """Founders that start with `state`, and one empty node that can join them."""

    def __init__(self, nodes: Serving, state: SizedState) -> None:
        self.nodes = nodes
        self.state = state
        self.members = nodes.names[:-1]
        self.newcomer = nodes.names[-1]
        self.archive = nodes.folder / "snapshot.tar.gz"
        self.timeout_s = _TIMEOUT_BASE_S + _TIMEOUT_S_PER_MB * state.size_bytes / MB

    def connect(self, name: str) -> Client:
        """Return a client of one node."""
        return Client(f"unix:{self.nodes.socket(name)}").within(self.timeout_s)

    def sample_peak(self) -> PeakSampler:
        """Return a sampler of the running nodes."""
        return PeakSampler(self.nodes.process_ids().values())

    def wait_until_quiet(self) -> None:
        """Wait until the background work of earlier operations, such as a Raft snapshot, ends."""
        wait_until_quiet(self.nodes.process_ids().values(), self.timeout_s)

    @contextmanager
    def discard_changes(self) -> Iterator[None]:
        """Run the block on a copy of the stopped cluster's files, and then stop its nodes."""
        directory = self.nodes.folder
        with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
            original = directory.rename(Path(name, "original"))
            shutil.copytree(original, directory)
            try:
                yield
            finally:
                self.nodes.stop()
                shutil.rmtree(directory)
                original.rename(directory)

    def start(self, sampler: PeakSampler, *names: str) -> None:
        """Start nodes without waiting for them, and add them to `sampler`."""
        self.nodes.start(*names)
        for name in names:
            sampler.add(self.nodes.process_ids()[name])

    def repair(self) -> None:
        """Restart members that have exited, and kill a node that has failed to join."""
        for name in self.nodes.process_ids():
            if name not in self.members:
                self.nodes.kill(name)
            elif self.nodes.has_exited(name):
                self.nodes.start(name)

    @contextmanager
    def enable_backups(self) -> Iterator[None]:
        """Enable backups during the block, which starts the cluster's first backup.

        Otherwise they are off, because a backup after each restore would disturb later figures.
        """
        self._set_backups(enabled=True)
        try:
            yield
        finally:
            self._set_backups(enabled=False)

    def _set_backups(self, *, enabled: bool) -> None:
        for name, pid in self.nodes.process_ids().items():
            config = self.nodes.config(name)
            self.nodes.write_config(replace(config, backup=replace(config.backup, enabled=enabled)))
            if not self.nodes.has_exited(name):
                os.kill(pid, signal.SIGHUP)

    def wait(
        self, description: str, is_done: Callable[[], object], every_s: float = _POLL_S
    ) -> None:
        """Wait until `is_done`. Raise OperationFailed after the timeout, or if a node exits."""
        end_s = time.monotonic() + self.timeout_s
        while time.monotonic() < end_s:
            if exited := [*filter(self.nodes.has_exited, self.nodes.process_ids())]:
                raise OperationFailed(f"{exited[0]} has exited")
            with suppress(ConnectionError):
                if is_done():
                    return
            time.sleep(every_s)
        raise OperationFailed(f"timed out after {self.timeout_s:.0f} s waiting for {description}")

    def find_leader(self) -> str:
        """Wait for a leader that accepts writes, and return its name."""
        leaders: list[str] = []

        def has_leader() -> bool:
            statuses = map(self.nodes.status, self.members)
            leaders.extend(s["node"] for s in statuses if s["role"] == "leader" and s["is_ready"])
            return bool(leaders)

        self.wait("a leader", has_leader, _TIMED_POLL_S)
        return leaders[0]

    def wait_for_members(self) -> None:
        """Write once, and wait until every member has applied that write."""
        leader = self.find_leader()
        with self.connect(leader) as client:
            revision = client.settings.put("probe", time.time_ns()).revision
        self.wait(
            "all members to apply a write",
            lambda: all(self.nodes.status(name)["revision"] >= revision for name in self.members),
            _TIMED_POLL_S,
        )

    def run_command(self, sampler: PeakSampler, *words: str | Path) -> None:
        """Run `heroctl`, which `sampler` counts as a machine of its own."""
        command = [sys.executable, "-m", "heroctl_cli", *words]
        with subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=self.nodes.environment,
        ) as process:
            sampler.add(process.pid)
            try:
                output, _ = process.communicate(timeout=self.timeout_s)
            except subprocess.TimeoutExpired:
                process.kill()
                raise OperationFailed(f"timed out after {self.timeout_s:.0f} s") from None
        if process.returncode:
            last_lines = " / ".join(output.strip().splitlines()[-4:])
            raise OperationFailed(f"exit code {process.returncode}: {last_lines}")

    def verify_rows(self, *names: str) -> None:
        """Check the number of jobs and a sample of them in the own state of each named node."""
        rows = self.state.rows
        for name in names:
            if (count := self.nodes.status(name)["rows"]["jobs"]) != rows:
                raise OperationFailed(f"{name} has {count} jobs instead of {rows}")
            with self.connect(name) as client:
                for number in self.state.sampled_numbers:
                    job = client.jobs.get(job_name(number), consistency="stale")
                    if job.spec != self.state.build_spec(number):
                        raise OperationFailed(f"{name} has a wrong spec for {job.name}")


def wait_until_quiet(pids: Collection[int], timeout_s: float = _TIMEOUT_BASE_S) -> None:
    """Wait until all written data is on the disk, and the processes use almost no CPU."""
    end_s = time.monotonic() + timeout_s
    while time.monotonic() < end_s:
        os.sync()  # A process that waits for the disk would also look quiet.
        before_s = {pid: read_process_cpu_s(pid) for pid in pids}
        time.sleep(_QUIET_WINDOW_S)
        used_s = (read_process_cpu_s(pid) - before_s[pid] for pid in pids)
        if max(used_s, default=0) < _QUIET_CPU_SHARE * _QUIET_WINDOW_S:
            return
    raise OperationFailed(f"a node is still busy after {timeout_s:.0f} s")


@contextmanager
def create_cluster(
    state: SizedState, founders: int = 1, link: SlowLink | None = None
) -> Iterator[SizedCluster]:
    """Yield a stopped cluster with a backup destination. Its nodes communicate over `link`."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        destination = Path(name, DESTINATION)
        destination.mkdir()
        nodes = Serving(
            Path(name),
            founders + 1,
            tls=False,
            election_ms=1000,
            backup=Backup(storage=(Storage(type="local", name=DESTINATION, path=destination),)),
            adjust=partial(_route_over, link) if link else list,
        )
        cluster = SizedCluster(nodes, state)
        configs = {member: nodes.config(member) for member in cluster.members}
        folders = {member: config.node.data_dir for member, config in configs.items()}
        addresses = {member: config.raft.advertised for member, config in configs.items()}
        run_in_new_process(state.store, folders, addresses)
        try:
            yield cluster
        finally:
            nodes.stop()


def _route_over(link: SlowLink, configs: list[Config]) -> list[Config]:
    proxies = {config.node.name: link.add_proxy(config.raft.listen) for config in configs}
    routed = []
    for config in configs:
        peers = {name: proxies[name] for name in config.raft.peers}
        raft = replace(config.raft, advertise=proxies[config.node.name], peers=peers)
        routed.append(replace(config, raft=raft))
    return routed


class SteadyWriter:
    """Rewrites a few settings at a fixed rate during a `with` block, which a failed write fails.

    Attributes:
        achieved_per_s: The rate of acknowledged writes, after the block.
    """

    def __init__(self, client: Client, per_s: float, value_bytes: int) -> None:
        self.achieved_per_s = 0.0
        self._client = client
        self._per_s = per_s
        self._value_bytes = value_bytes
        self._error: Exception | None = None
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, error_class: object, *_: object) -> None:
        self._done.set()
        self._thread.join()
        if self._error is not None and error_class is None:
            raise OperationFailed(f"a write failed: {self._error}") from self._error

    def _run(self) -> None:
        started_s = time.monotonic()
        try:
            count = write_pipelined(self._client, self._generate_commands(started_s))
        except (HeroctlError, OperationFailed) as error:
            self._error = error
        else:
            self.achieved_per_s = count / (time.monotonic() - started_s)

    def _generate_commands(self, started_s: float) -> Iterator[Any]:
        number = 0
        while not self._done.wait(started_s + number / self._per_s - time.monotonic()):
            value = build_text(number, self._value_bytes)
            yield self._client.settings.put_command(f"steady-{number % _STEADY_NAMES}", value)
            number += 1


def write_pipelined(client: Client, commands: Iterator[Any]) -> int:
    """Submit commands with a few in flight, and return their number once all are applied."""
    in_flight: deque[Future[Any]] = deque()
    count = 0
    for command in commands:
        if len(in_flight) >= _WRITES_IN_FLIGHT:
            _check_applied(in_flight.popleft())
        in_flight.append(client.submit(command))
        count += 1
    for future in in_flight:
        _check_applied(future)
    return count


def _check_applied(future: Future[Any]) -> None:
    if not isinstance(outcome := future.result(), Applied):
        raise OperationFailed(f"a write was rejected: {outcome}")
