"""Two Patroni members with PostgreSQL, which use examples/patroni on three HeroCtl nodes.

In the mode "embed", two nodes run inside Patroni, and only node-3 is a server.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import yaml

from heroctl_cli.local.cluster import LocalCluster, build_exit_with_parent_command
from heroctl_core import HeldLock
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.forked import ForkedCluster
from tests.harness.paths import ROOT
from tests.harness.polling import wait

EXAMPLE: Final = ROOT / "examples" / "patroni"
MODES: Final = ("client", "embed")
TTL_S: Final = 20  # The lowest that Patroni allows.
POLL_S: Final = 0.5
# PostgreSQL refuses to run as root. In a user namespace, it can still reach the test's files.
_AS_USER: Final = ("unshare", "--map-user=nobody", "--map-group=nogroup")
_PASSWORD: Final = secrets.token_hex()


class Database:
    """One Patroni process and its PostgreSQL."""

    def __init__(self, directory: Path, name: str, store: dict[str, Any]) -> None:
        self.name = name
        self._data_dir = directory / name
        self._config_file = directory / f"{name}.yml"
        self._log_file = directory / f"{name}.log"
        self._env = os.environ | {"PYTHONPATH": str(directory / "packages")}
        self._bin_dir = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
        self._port, self._api_port = find_free_ports(2)
        self._config_file.write_text(json.dumps(self._build_config(store)))

    def _build_config(self, store: dict[str, Any]) -> dict[str, Any]:
        api = f"127.0.0.1:{self._api_port}"
        address = f"127.0.0.1:{self._port}"
        return {
            "scope": "demo",
            "name": self.name,
            "heroctl": store,
            "watchdog": {"mode": "off"},
            "restapi": {
                "listen": api,
                "connect_address": api,
                "authentication": {"username": "patroni", "password": _PASSWORD},
            },
            "bootstrap": {
                "initdb": ["no-sync", {"auth": "md5"}, {"locale": "C"}],
                "dcs": {
                    "ttl": TTL_S,
                    "loop_wait": 1,
                    "retry_timeout": 8,
                    "maximum_lag_on_failover": 2**30,
                },
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": str(self._bin_dir),
                "data_dir": str(self._data_dir),
                "pgpass": f"{self._data_dir}.pgpass",
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "use_pg_rewind": True,
                "remove_data_directory_on_rewind_failure": True,
                "authentication": {
                    "superuser": {"username": "postgres", "password": _PASSWORD},
                    "replication": {"username": "replicator", "password": _PASSWORD},
                },
                "parameters": {
                    "unix_socket_directories": "",
                    "shared_buffers": "8MB",
                    "fsync": "off",
                },
            },
        }

    def start(self) -> None:
        command = [*_AS_USER, *build_exit_with_parent_command(), sys.executable, "-m", "patroni"]
        with self._log_file.open("ab") as log:
            self._process = subprocess.Popen(
                [*command, self._config_file], stdout=log, stderr=log, env=self._env
            )

    def kill_patroni(self) -> None:
        self._process.kill()
        self._process.wait()

    def kill(self) -> None:
        """Kill Patroni, and stop PostgreSQL without a checkpoint if it runs."""
        self.kill_patroni()
        stop = [self._bin_dir / "pg_ctl", "-D", self._data_dir, "stop", "-m", "immediate"]
        subprocess.run([*_AS_USER, *map(str, stop)], capture_output=True)

    def run_patronictl(self, *arguments: str) -> None:
        program = Path(sys.executable).with_name("patronictl")
        subprocess.run(
            [sys.executable, program, "-c", self._config_file, *arguments],
            env=self._env,
            check=True,
        )

    def query(self, statement: str) -> Any:
        """Return the first row of a statement, or None if it fails."""
        import psycopg2  # Only the tiers that run this install it.

        address = f"postgresql://postgres:{_PASSWORD}@127.0.0.1:{self._port}?connect_timeout=10"
        with suppress(psycopg2.Error), closing(psycopg2.connect(address)) as connection:
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchone()
        return None

    def is_writable(self) -> bool:
        return bool(self.query("select txid_current()"))

    def wait_for_log(self, text: str, count: int = 1) -> None:
        """Wait until Patroni has logged `text` another `count` times."""
        before = self._log_file.read_text().count(text)
        wait(lambda: self._log_file.read_text().count(text) >= before + count, 300, POLL_S)

    def print_log(self) -> None:
        lines = self._log_file.read_text().splitlines()
        relevant = [line for line in lines if "current" not in line]  # Skip refused probes.
        print(self.name, *relevant[-60:], sep="\n")


class PatroniSite:
    """The databases and their HeroCtl cluster."""

    def __init__(self, directory: Path, cluster: LocalCluster, mode: str) -> None:
        self.directory = directory
        self.cluster = cluster
        self.is_embedded = mode == "embed"
        self.servers = ["node-3"] if self.is_embedded else list(cluster.nodes)
        stores = self._start_witness() if self.is_embedded else self._start_servers()
        self.databases = [
            Database(directory, f"db-{number}", {mode: store})
            for number, store in enumerate(stores)
        ]

    def _start_servers(self) -> list[dict[str, Any]]:
        self.cluster.start()
        self.cluster.wait_ready()
        policy = yaml.safe_load((EXAMPLE / "policy.yaml").read_text())
        with self.cluster.nodes["node-3"].client(timeout_s=60) as client:
            client.acl.put_policy(policy["name"], policy["rules"])
            token = client.acl.put_token("patroni", [policy["name"]]).text
        addresses = [node.api for node in self.cluster.nodes.values()]
        return [{"addresses": addresses, "token": token}] * 2

    def _start_witness(self) -> list[dict[str, Any]]:
        *embedded, witness = nodes = self.cluster.nodes.values()
        peers = [node.raft for node in nodes]
        config = witness.read_config()
        del config["cluster"], config["node"]["name"]
        config |= {"raft": {"listen": witness.raft, "peers": peers}, "tls": {"auto": True}}
        witness.write_config(config)
        self.cluster.start(witness.name)
        shared = {"key_file": str(self.cluster.key_file), "peers": peers}
        return [
            {"data_dir": str(node.data_dir), "listen": node.raft, **shared} for node in embedded
        ]

    def wait_for_roles(self) -> tuple[Database, Database]:
        """Return the primary and the replica, once a new write has reached the replica."""

        def find_roles() -> tuple[Database, Database] | None:
            for primary, replica in (self.databases, self.databases[::-1]):
                if primary.query(
                    "select txid_current() from pg_stat_replication where state = 'streaming'"
                ):
                    return primary, replica
            return None

        primary, replica = wait(find_roles, every_s=POLL_S)
        insert = "create table if not exists marks (id serial); "
        insert += "insert into marks default values returning id"
        (mark,) = wait(lambda: primary.query(insert), every_s=POLL_S)
        wait(lambda: replica.query(f"select id from marks where id = {mark}"), every_s=POLL_S)
        replica.wait_for_log("a secondary, and following a leader")
        return primary, replica

    def read_leader_lock(self) -> HeldLock:
        with self.cluster.nodes["node-3"].client() as client:
            return wait(lambda: client.locks.get("service/demo/leader"), 300, POLL_S)

    def configure(self, setting: str) -> None:
        self.databases[0].run_patronictl("edit-config", "-s", setting, "--force")

    def check_single_primary(self, stopped: threading.Event) -> None:
        """Fail if both databases accept writes at any time before `stopped` is set."""
        first, second = self.databases
        while not stopped.wait(POLL_S):
            # The third probe rules out a switchover between the first two.
            assert not all(each.is_writable() for each in (first, second, first)), "two primaries"


@contextmanager
def run_site(directory: Path, mode: str) -> Iterator[PatroniSite]:
    """Bootstrap both databases at once, and check throughout that only one is the primary."""
    import patroni  # Only the tiers that run this install it.

    package = shutil.copytree(Path(patroni.__file__).parent, directory / "packages" / "patroni")
    shutil.copy(EXAMPLE / "heroctl.py", package / "dcs")
    with ExitStack() as stack:
        cluster = stack.enter_context(ForkedCluster(directory / "nodes", name="heroctl"))
        site = PatroniSite(directory, cluster, mode)
        stopped = threading.Event()
        for database in site.databases:
            database.start()
            stack.callback(database.print_log)
            stack.callback(database.kill)
        pool = stack.enter_context(ThreadPoolExecutor(1))
        stack.callback(pool.submit(site.check_single_primary, stopped).result)
        stack.callback(stopped.set)
        yield site
        site.wait_for_roles()


def change_ttl(site: PatroniSite, ttl_s: int) -> None:
    site.configure(f"ttl={ttl_s}")
    wait(lambda: site.read_leader_lock().ttl_s == ttl_s, every_s=POLL_S)


@contextmanager
def expect_no_restart(primary: Database) -> Iterator[None]:
    """Check that the primary is not demoted in this block, which would restart PostgreSQL."""
    statement = "select pg_postmaster_start_time(), pg_is_in_recovery()"
    before = wait(lambda: primary.query(statement), every_s=POLL_S)
    yield
    assert wait(lambda: primary.query(statement), every_s=POLL_S) == before


def restart_patroni(site: PatroniSite) -> None:
    """Neither a restart nor a change of the TTL releases the leader's lock."""
    primary, _ = site.wait_for_roles()
    token = site.read_leader_lock().revision
    with expect_no_restart(primary):
        change_ttl(site, 120)  # The start may be slow.
        primary.kill_patroni()
        primary.start()
        primary.wait_for_log("the leader with the lock")
        change_ttl(site, TTL_S)
        primary.wait_for_log("the leader with the lock")  # It has renewed with the shorter TTL.
    assert site.read_leader_lock().revision == token


def kill_primary(site: PatroniSite) -> None:
    primary, replica = site.wait_for_roles()
    token = site.read_leader_lock().revision
    primary.kill()
    wait(replica.is_writable, every_s=POLL_S)
    lock = site.read_leader_lock()
    assert lock.holder == replica.name and lock.revision > token
    primary.start()


def lose_quorum(site: PatroniSite) -> None:
    primary, replica = site.wait_for_roles()
    site.cluster.kill(*site.servers[-2:])
    if site.is_embedded:
        replica.kill_patroni()
    wait(lambda: primary.query("select pg_is_in_recovery()") == (True,), every_s=POLL_S)
    assert not replica.is_writable()
    site.cluster.start(*site.servers)
    if site.is_embedded:
        replica.start()
