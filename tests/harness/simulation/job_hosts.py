"""Simulated machines and proxies, which run the real agent and the real ingress writer.

A job's variable V says how it behaves: `crash` exits at once, and `hang` fails its health checks.
The only path that passes a check starts with /ok.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from ipaddress import ip_address
from pathlib import Path
from threading import Event
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from heroctl_core import FileFault, HeroctlError
from heroctl_core.orchestration import addresses
from heroctl_core.orchestration.agent import orders, readiness, replica, supervisor
from heroctl_core.orchestration.agent.loops import AgentLoops
from heroctl_core.orchestration.drivers.interface import Instance, InstanceConfig
from heroctl_core.orchestration.ingress import writer as ingress_writer
from heroctl_core.orchestration.ingress.formats import Listeners, Site
from heroctl_core.values.jobs.allocation import JobVersion

from .job_store import EventLoop, JobStore, StoreClient, StoreLink


@dataclass(frozen=True)
class OrderFile:
    """A path in the directory of orders on a simulated disk."""

    host: JobHost
    name: str

    @property
    def stem(self) -> str:
        return self.name.rpartition(".")[0]

    def read_bytes(self) -> bytes:
        if self.name not in self.host.files:
            raise FileNotFoundError(self.name)
        return self.host.files[self.name]

    def write(self, data: bytes) -> None:
        if self.host.is_full:
            raise FileFault("no space left on device")
        self.host.files[self.name] = data

    def unlink(self, **_: object) -> None:
        self.host.files.pop(self.name, None)


class JobHost:
    """A machine. For its agent, it is the driver, port pool, clock and directory of orders."""

    def __init__(self, store: JobStore, name: str, observer: Any, ports: Iterator[int]) -> None:
        self.name = name
        self.address = f"10.0.0.{ord(name)}"
        self.link = StoreLink()
        self.is_full = False
        self.clock_offset_s = 1e9
        self.files: dict[str, bytes] = {}
        self.instances: dict[str, Instance] = {}
        self.unhealthy_versions = {"hang"}
        self.unready_s: dict[str, float] = {}  # each instance's last start or failed check
        self.agent: StoreClient | None = None
        self._store = store
        self._observer = observer
        self._ports = ports
        self._boot_id = next(ports)

    def start_agent(self) -> None:
        self.stop_agent()
        self.agent, this = StoreClient(self._store, self.link, self), cast("Any", self)
        stored = orders.OrderStore(self.name, this)
        client = cast("Any", self.agent)
        loops = AgentLoops(
            client, self.name, stored, {"process": this}, this, self, str(self._boot_id)
        )
        loops.start(ExitStack())

    def stop_agent(self) -> None:
        if self.agent is not None:
            self.agent.is_alive = False
            self.agent = None

    def power_off(self) -> None:
        self.stop_agent()
        self._boot_id = next(self._ports)
        for instance in self.list_running():
            self.exit(instance.config)

    def clone(self) -> JobHost:
        """Return a machine that is switched off, and has a copy of this one's disk."""
        twin = JobHost(self._store, self.name, self._observer, self._ports)
        twin.files = dict(self.files)
        twin.instances = dict(self.instances)
        twin.power_off()
        return twin

    def exit(self, config: InstanceConfig) -> None:
        self.instances[config.name] = Instance(config, False, 0.0, 1)

    def list_running(self, job: str | None = None) -> list[Instance]:
        return [instance for instance in self.list_instances(job) if instance.is_running]

    def find_listener(self, port: int) -> InstanceConfig | None:
        configs = (instance.config for instance in self.list_running())
        return next((config for config in configs if port in config.host_ports.values()), None)

    def check_health(self, port: int, path: str) -> str | None:
        if (config := self.find_listener(port)) is None:
            return "connection refused"
        if path.startswith("/ok") and config.version.spec.env["V"] not in self.unhealthy_versions:
            return None
        self.unready_s[config.name] = self.monotonic()
        return "500"

    # The driver

    def list_instances(self, job: str | None = None) -> list[Instance]:
        return [item for item in self.instances.values() if job in (None, item.config.job)]

    def create(self, config: InstanceConfig, _: object) -> None:
        self.exit(config)

    def start(self, config: InstanceConfig) -> None:
        self._observer.check_start(self, config)
        self.unready_s[config.name] = self.monotonic()
        if config.version.spec.env["V"] != "crash":
            self.instances[config.name] = Instance(config, True, self.time())

    def stop(self, config: InstanceConfig, _: float) -> None:
        if self.instances[config.name].is_running:
            self.exit(config)
            self._observer.check_stop(self, config)

    def remove(self, config: InstanceConfig) -> None:
        del self.instances[config.name]

    # The port pool, the clock and the directory

    def take(self, *_: object) -> int:
        return next(self._ports)

    def is_free(self, *_: object) -> bool:
        return True

    def monotonic(self) -> float:
        return self._store.loop.now_s

    def time(self) -> float:
        return self._store.loop.now_s + self.clock_offset_s

    def mkdir(self, **_: object) -> None:
        """Do nothing, because the directory always exists."""

    def glob(self, pattern: str) -> list[OrderFile]:
        return [OrderFile(self, name) for name in self.files if Path(name).match(pattern)]

    def __truediv__(self, name: str) -> OrderFile:
        return OrderFile(self, name)


class JobProxy:
    """A proxy without certificates, so it rejects every file with a TLS route, and its writer."""

    def __init__(self, store: JobStore, name: str, hosts: Sequence[JobHost]) -> None:
        self._store = store
        self.name = name
        self._hosts = hosts
        self.link = StoreLink()
        self.is_broken = False
        self.is_cut_off_by_load = False
        self.firewalled: set[str] = set()
        self.upstreams: dict[str, Sequence[str]] = {}  # by host name
        self.last_resorts: set[str] = set()  # the upstreams that were last loaded as lapsed
        self._client: StoreClient | None = None
        self._state = ingress_writer._SavedState()

    def start_writer(self) -> None:
        self.stop_writer()
        self._client = StoreClient(self._store, self.link)
        with (
            patch.object(ingress_writer, "LocalProxy", lambda *_, **__: self),
            patch.object(ingress_writer, "_read_state", lambda _: self._state),
        ):
            client = cast("Any", self._client)
            writer = ingress_writer.IngressWriter(
                client, "nginx", Path("file"), Listeners(), name=self.name
            )

        def save(state: ingress_writer._SavedState) -> None:
            self._state = writer._state = state

        writer._save = save  # type: ignore[method-assign]
        writer.start()

    def stop_writer(self) -> None:
        if self._client is not None:
            self._client.is_alive = False

    def load(self, sites: Sequence[Site]) -> None:
        if self.is_broken or any(site.tls for site in sites):
            raise HeroctlError("the reload failed")
        previous = self.upstreams
        self.upstreams = {site.host: site.paths[0][1] for site in sites}
        for machine in self._state.table.machines.values():
            self.last_resorts -= {f"{machine.address}:{port}" for *_, port in machine.endpoints}
            self.last_resorts |= {f"{machine.address}:{port}" for *_, port in machine.lapsed}
        if self.is_cut_off_by_load and previous != self.upstreams:
            self.link.is_connected = False  # The cluster does not learn of this file.

    def list_shadowed(self, _: Sequence[Site]) -> list[Site]:
        return []

    def accepts(self, address: str, port: int) -> bool:
        return address not in self.firewalled and any(
            host.address == address and host.find_listener(port) for host in self._hosts
        )


@contextmanager
def simulate_system_calls(loop: EventLoop) -> Iterator[None]:
    """Replace the threads, health checks, files and time that the agent and the writer use."""

    def build_thread(target: Callable[[], None], **_: object) -> SimpleNamespace:
        delay_s = loop.dice.choice((0.01, 0.05, 0.5, 2.0))
        return SimpleNamespace(start=lambda: loop.call_later(delay_s, target, loop.process))

    def run_check(_address: str, port: int, path: str, *_: object) -> str | None:
        host: JobHost = cast("Any", loop.process).host
        return host.check_health(port, path)

    # Caching these pure functions makes a seed much faster.
    versions: dict[str, JobVersion] = {}
    digests: dict[int, tuple[JobVersion, str]] = {}  # The version keeps its id from being reused.
    parse = JobVersion.from_json
    compute_digest = vars(JobVersion)["digest"].fget

    def parse_version(job: str, document: object) -> JobVersion:
        key = repr(document)
        return versions.get(key) or versions.setdefault(key, parse(job, document))

    def get_digest(version: JobVersion) -> str:
        key = id(version)
        return (digests.get(key) or digests.setdefault(key, (version, compute_digest(version))))[1]

    with (
        patch.object(JobVersion, "from_json", parse_version),
        patch.object(JobVersion, "digest", property(get_digest)),
        patch.object(addresses, "ip_address", cache(ip_address)),
        patch.object(supervisor, "threading", SimpleNamespace(Thread=build_thread, Event=Event)),
        patch.object(replica, "run_check", run_check),
        patch.object(orders, "write_atomic", OrderFile.write),
        patch.object(readiness, "write_atomic", OrderFile.write),
        patch.object(ingress_writer, "time", loop),
    ):
        yield
