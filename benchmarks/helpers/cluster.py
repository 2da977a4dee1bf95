"""Real nodes in their own processes, and workloads that run inside a node's process."""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, TypeVar

from benchmarks.helpers.preloaded_state import CLUSTER, fill_directories
from heroctl_core import Client, ControlPlane
from heroctl_core.base.interpreter import freeze_gc, let_threads_alternate
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.flatten import to_json_tree
from heroctl_core.config.model import Api, Backup, Cluster, Config, Limits, Log, Node, Raft, Tls
from heroctl_core.config.yaml_text import dump
from heroctl_core.crypto import pki
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import HeroctlError

T = TypeVar("T")
Workload = Callable[[ControlPlane], dict[str, Any]]
TIMEOUT_S: Final = 900


def run_in_new_process(work: Callable[..., T], *arguments: Any) -> T:
    """Return `work(*arguments)`, computed in a new process. `work` must be picklable."""
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, mp_context=context) as pool:
        return pool.submit(work, *arguments).result(TIMEOUT_S)


def _receive_result(results: Any) -> tuple[str, dict[str, Any]]:
    """Return the leader's name and figures, or raise RuntimeError if its workload failed."""
    result = results.get(timeout=TIMEOUT_S)
    if isinstance(result, str):
        raise RuntimeError(result)
    name, figures = result
    return name, figures


def run_on_leader(
    workload: Workload,
    *,
    size: int = 3,
    rows: int = 0,
    tls: bool = False,
    backup: Backup | None = None,
    outside: Callable[[Path], dict[str, Any]] | None = None,
) -> dict[str, Any]:
    """Run `workload` in the leader's process of a new local cluster, and return its figures.

    Each node starts with `rows` jobs of 256 bytes. `outside` then runs in this process with the
    leader's unix socket, and its figures are added.
    """
    context = multiprocessing.get_context("spawn")
    results: Any = context.Queue()
    done = context.Event()
    claimed = context.Event()
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        configs = build_configs(Path(directory), size, tls=tls, backup=backup)
        if rows:
            run_in_new_process(
                _fill_nodes, [(c.node.name, c.node.data_dir, c.raft.listen) for c in configs],
                Path(directory, "key"), rows,
            )  # fmt: skip
        nodes = [
            context.Process(target=_run_node, args=(config, workload, results, claimed, done))
            for config in configs
        ]
        for node in nodes:
            node.start()
        try:
            name, figures = _receive_result(results)
            if outside is not None:
                figures |= outside(Path(directory, name, "heroctl.sock"))
        finally:
            done.set()
            for node in nodes:
                node.join(20)
                node.kill()
    return dict(figures)


class Serving:
    """A cluster of `heroctl server` processes that can be killed and restarted."""

    def __init__(
        self,
        directory: Path,
        size: int,
        *,
        tls: bool,
        election_ms: int,
        backup: Backup | None = None,
        limits: Limits | None = None,
        adjust: Callable[[list[Config]], list[Config]] = list,
    ) -> None:
        configs = build_configs(directory, size, tls=tls, election_ms=election_ms, backup=backup)
        configs = adjust(configs)
        self._configs = {c.node.name: c for c in configs}
        self.folder = directory
        self.environment: dict[str, str] | None = None  # None inherits this process's environment.
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.names = list(self._configs)
        for config in configs:
            quiet = replace(config, log=Log(level="error"), limits=limits or config.limits)
            self.write_config(quiet)

    def write_config(self, config: Config) -> None:
        """Replace a node's configuration file. A running node reads it on SIGHUP."""
        self._configs[config.node.name] = config
        (self.folder / f"{config.node.name}.yaml").write_text(_render_config(config))

    def start(self, *names: str) -> None:
        """Start the named nodes, or all."""
        for name in names or self.names:
            words = ["server", "--bootstrap", "--config", self.folder / f"{name}.yaml"]
            command = [sys.executable, "-m", "heroctl_cli", *words]
            self._processes[name] = subprocess.Popen(command, env=self.environment)

    def kill(self, name: str) -> None:
        """Kill one node with SIGKILL."""
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def stop(self) -> None:
        """Kill all nodes. A clean shutdown is unnecessary, because their data is discarded."""
        for name in list(self._processes):
            self.kill(name)

    def process_ids(self) -> dict[str, int]:
        """Return the process id of each running node."""
        return {name: process.pid for name, process in self._processes.items()}

    def has_exited(self, name: str) -> bool:
        """Check whether a node that was started has exited by itself."""
        return self._processes[name].poll() is not None

    def config(self, name: str) -> Config:
        """Return a node's configuration."""
        return self._configs[name]

    def socket(self, name: str) -> Path:
        """Return the path of a node's unix socket."""
        return self._configs[name].socket_path()

    def api(self, name: str) -> str:
        """Return a node's API address."""
        return self._configs[name].api.listen

    def status(self, name: str) -> dict[str, Any]:
        """Return a node's status, or raise ConnectionError if it does not respond."""
        try:
            with Client(f"unix:{self.socket(name)}", fail_fast=True).within(5.0) as client:
                return dict(client.get("/v1/status").body)
        except HeroctlError as error:
            raise ConnectionError(error.message) from error

    def leader(self) -> str:
        """Wait until all nodes agree on a leader, and return its name."""
        end_s = time.monotonic() + TIMEOUT_S
        while time.monotonic() < end_s:
            try:
                known = {self.status(name)["leader"] for name in self.names}
            except ConnectionError:
                known = set()
            if len(known) == 1 and (name := known.pop()):
                return str(name)
            time.sleep(0.01)
        raise TimeoutError("the nodes have no leader")


@contextmanager
def serving(
    size: int,
    *,
    tls: bool = False,
    election_ms: int = 1000,
    backup: Backup | None = None,
    limits: Limits | None = None,
    release: Path | None = None,
) -> Iterator[Serving]:
    """Start a new local cluster and wait for its leader. `release` is another installed version."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        nodes = Serving(
            Path(directory), size, tls=tls, election_ms=election_ms, backup=backup, limits=limits
        )
        if release is not None:
            nodes.environment = {**os.environ, "PYTHONPATH": str(release), "PYTHONSAFEPATH": "1"}
        try:
            nodes.start()
            nodes.leader()
            yield nodes
        finally:
            nodes.stop()


def build_configs(
    directory: Path,
    size: int,
    *,
    tls: bool = False,
    election_ms: int = 1000,
    backup: Backup | None = None,
) -> list[Config]:
    generate_key_file(directory / "key")
    if tls:
        pki.create_ca(directory, CLUSTER)
    addresses = free_addresses(2 * size)  # One call, so that no port is repeated.
    raft = addresses[:size]
    api = addresses[size:]
    names = [f"node-{i + 1}" for i in range(size)]
    return [
        Config(
            cluster=Cluster(name=CLUSTER),
            node=Node(name=name, data_dir=directory / name),
            raft=Raft(
                listen=raft[i],
                peers={n: a for n, a in zip(names, raft, strict=True) if n != name},
                election_timeout_ms=election_ms,
            ),
            api=Api(listen=api[i]),
            tls=_issue_certificate(directory, name) if tls else Tls(),
            backup=replace(backup or Backup(), encryption_key_file=(directory / "key",)),
        )
        for i, name in enumerate(names)
    ]


def _render_config(config: Config) -> str:
    """Return a server.yaml that leaves out the defaults, as an operator's file does."""
    tree = to_json_tree(config)
    defaults = to_json_tree(Config())
    defaults["node"] = {}  # In a file, the default name is the host name.
    for destination in tree["backup"]["storage"]:
        if not destination["write_only"]:
            del destination["write_only"]  # The previous release does not know the key.
    changed = {
        block: {
            key: value for key, value in keys.items() if (key, value) not in defaults[block].items()
        }
        for block, keys in tree.items()
        if keys != defaults[block]
    }
    return dump(changed)


def _issue_certificate(directory: Path, name: str) -> Tls:
    issued = pki.issue_certificate(directory, name, addresses=["127.0.0.1"])
    return Tls(directory / pki.CA_CERTIFICATE, issued.cert_file, issued.key_file)


def _fill_nodes(nodes: list[tuple[str, Path, str]], key_file: Path, rows: int) -> None:
    folders = {name: path for name, path, _ in nodes}
    addresses = {name: address for name, _, address in nodes}
    fill_directories(folders, addresses, key_file, rows, small=True)


def _run_node(config: Config, workload: Workload, results: Any, claimed: Any, done: Any) -> None:
    let_threads_alternate()  # as `heroctl server` does, and as docs/how-to/embedding.md says
    with ControlPlane.open(config) as plane:
        wait_until_ready(plane)
        freeze_gc()
        time.sleep(1.0)  # Keep the other nodes' startup out of the measurement.
        while not claimed.is_set() and plane.status().raft.role != "leader":
            time.sleep(0.05)  # On a busy machine, an election may be in progress.
        if not claimed.is_set():
            claimed.set()
            with ThreadPoolExecutor(1) as pool:
                work = pool.submit(workload, plane)
            error = work.exception()  # the parent raises it
            results.put(repr(error) if error else (config.node.name, work.result()))
        done.wait()


def keep_to_one_core() -> None:
    """Pin all threads of this process to one core, as the embedding guide advises."""
    core = {min(os.sched_getaffinity(0))}
    for thread in Path("/proc/self/task").iterdir():
        with suppress(ProcessLookupError):  # it has just ended
            os.sched_setaffinity(int(thread.name), core)


def wait_until_ready(plane: ControlPlane, timeout_s: float = TIMEOUT_S) -> None:
    """Wait until the node accepts writes."""
    end_s = time.monotonic() + timeout_s
    while not plane.status().is_ready:
        if time.monotonic() > end_s:
            raise TimeoutError(f"node {plane.config.node.name} is not ready")
        time.sleep(0.001)


@contextmanager
def measure_cpu(
    process_ids: Mapping[str, int], leader: str, count: int
) -> Iterator[dict[str, float]]:
    """Yield figures that, after the block, hold each party's CPU microseconds per operation."""

    def read_cpu_s() -> dict[str, float]:
        nodes = {name: read_process_cpu_s(pid) for name, pid in process_ids.items()}
        leader_s = nodes.pop(leader)
        return {"client": time.process_time(), "leader": leader_s, "followers": sum(nodes.values())}

    before = read_cpu_s()
    figures = dict[str, float]()
    yield figures
    figures |= {f"{key}_cpu_us": (s - before[key]) / count * 1e6 for key, s in read_cpu_s().items()}


def read_process_cpu_s(pid: int) -> float:
    """Return the CPU time of a process. Unlike /proc/PID/stat, this is exact."""
    return time.clock_gettime((~pid << 3) | 2)  # This is Linux's clock_getcpuclockid.


def free_addresses(count: int) -> list[str]:
    """Return loopback addresses that stay free while a node starts or restarts."""
    return [f"127.0.0.1:{port}" for port in find_free_ports(count)]
