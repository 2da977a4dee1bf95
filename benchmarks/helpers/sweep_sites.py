"""The nodes and data of the sweep. Each function takes the multiple of the usual size."""

from __future__ import annotations

import json
import os
import sqlite3
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers import deploy_history
from benchmarks.helpers.backdated_uploads import upload_backdated
from benchmarks.helpers.cluster import TIMEOUT_S, Serving, serving
from benchmarks.helpers.preloaded_state import job_name, job_spec
from benchmarks.helpers.scale import scale
from benchmarks.helpers.sized_cluster import wait_until_quiet
from benchmarks.helpers.sweep_meter import Meter, open_meter, run_command
from heroctl_cli.console import web
from heroctl_core import CallStamp, Client, ControlPlane, SnapshotHooks, TypedExtension
from heroctl_core.base.interpreter import freeze_gc, let_threads_alternate
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.model import Backup, Cluster, Continuous, Limits
from heroctl_core.crypto import pki
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.polling import wait
from tests.harness.servers.minio_server import run_minio

ROWS: Final = scale(1000, small=10)  # Each group of small rows has this many at the usual size.
SNAPSHOTS: Final = scale(100, small=2)
SEGMENTS: Final = scale(1008, small=4)  # Ten times as many are a week at the default interval.
_ROWS_PER_WRITE: Final = 100
_UNLIMITED: Final = Limits(api_requests_per_s=1_000_000)


def _apply(_rows: Mapping[str, Any], changes: dict[str, Any], _stamp: CallStamp) -> dict[str, Any]:
    return changes


DEVICES: Final[TypedExtension[Any, Any, Any]] = TypedExtension("devices", _apply)


@dataclass(frozen=True, slots=True)
class Site:
    """A running node or cluster. `cp` is a ControlPlane or a Client."""

    cp: Any
    rows: int
    folder: Path
    environment: Mapping[str, str]
    browser: ConsoleBrowser
    meter: Meter

    def run(self, *words: object, codes: tuple[int, ...] = (0,)) -> None:
        """Run a command, in which `@NAME` is a file of this site."""
        expanded = (self.folder / str(word)[1:] if str(word)[0] == "@" else word for word in words)
        run_command(self.environment, *expanded, codes=codes)

    def show(self, path: str) -> None:
        """Load a page of the console."""
        if (page := self.browser.get(path)).status != 200:
            raise RuntimeError(f"the page {path} has status {page.status}: {page.text}")


def flag_name(number: int) -> str:
    """Return the name of a small setting. Five share a tenant."""
    return f"tenants/{number // 5:05x}/flags/größe-{number % 5}"


def build_flag(number: int) -> dict[str, Any]:
    """Return the value of a small setting."""
    return {"on": number % 3 == 0, "share": number / 7, "note": f"✅ rollout {number}", "to": None}


def write_all(cp: Any, commands: Iterable[object]) -> None:
    """Write the commands in transactions."""
    pending = list(commands)
    for start in range(0, len(pending), _ROWS_PER_WRITE):
        cp.transaction(pending[start : start + _ROWS_PER_WRITE])


def _fill(cp: Any, rows: int, folder: Path) -> None:
    """Store the rows, and write the files that commands read."""
    write_all(cp, (cp.settings.put_command(flag_name(n), build_flag(n)) for n in range(rows)))
    write_all(cp, (cp.secrets.put_command(f"vault/key_{n}", f"{n:040}") for n in range(rows)))
    jobs = range(rows // 5)
    write_all(cp, (cp.jobs.put_command(job_name(n), job_spec(n), labels={"a": "b"}) for n in jobs))
    for number in range(rows // 100):
        cp.settings.put(f"zones/{number}", [[n / 3, f"Straße {n}"] for n in range(2000)])
    few = range(rows // 10)
    documents = [{"kind": "secret", "name": f"vault/key_{n * 10}", "value": "new"} for n in few]
    (folder / "secrets.json").write_text(json.dumps(documents))
    (folder / "app.env").write_text("".join(f"name_{n}='value {n}'\n" for n in few))
    (folder / "app.j2").write_text("".join(f"{{{{ secret('vault/key_{n}') }}}}\n" for n in few))


@contextmanager
def _open_site(
    cp: Any, rows: int, folder: Path, environment: Mapping[str, str], socket: Path, pids: list[int]
) -> Iterator[Site]:
    connect = partial(Client, f"unix:{socket}", fail_fast=True)
    with web.serve_console(connect) as link, open_meter(socket, pids) as meter:
        browser = ConsoleBrowser(link, timeout_s=TIMEOUT_S)
        browser.log_in()
        browser.get("/locks")  # The first request compiles the templates.
        wait_until_quiet(pids)
        yield Site(cp, rows, folder, environment, browser, meter)


@contextmanager
def open_embedded(folder: Path, multiple: int) -> Iterator[Site]:
    """Open a node in this process, with an extension and a SQLite file of 2 kB for each row."""
    rows = multiple * ROWS
    let_threads_alternate()
    generate_key_file(folder / "key")
    with closing(sqlite3.connect(folder / "orders.db")) as database, database:
        database.execute("create table orders (text)")
        orders = ((os.urandom(1000).hex(),) for _ in range(rows))
        database.executemany("insert into orders values (?)", orders)
    extensions = [DEVICES, SnapshotHooks.sqlite("orders", folder / "orders.db")]
    with ControlPlane.open(
        data_dir=folder / "state", key_file=folder / "key", socket=True, extensions=extensions
    ) as cp:
        freeze_gc()  # Otherwise a full collection would scan pytest, boto3 and the console too.
        _fill(cp, rows, folder)
        for start in range(0, rows, _ROWS_PER_WRITE):
            numbers = range(rows)[start : start + _ROWS_PER_WRITE]
            DEVICES.bind(cp).call({f"d/{n}": build_flag(n) for n in numbers})
        cp.snapshot.save(folder / "saved")
        environment = {"HEROCTL_DATA_DIR": str(folder / "state")}
        socket = cp.config.socket_path()
        with _open_site(cp, rows, folder, environment, socket, [os.getpid()]) as site:
            yield site


@contextmanager
def open_cluster(folder: Path, multiple: int) -> Iterator[Site]:
    """Start three nodes with TLS for peers and for the API, which callers reach with a token."""
    rows = multiple * ROWS
    with serving(3, tls=True, election_ms=3000, limits=_UNLIMITED) as nodes:
        leader = nodes.leader()
        with Client(f"unix:{nodes.socket(leader)}").within(TIMEOUT_S) as local:
            token = local.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
            _fill(local, rows, folder)
            local.snapshot.save(folder / "saved")
        address = f"https://{nodes.api(leader)}"
        ca_file = nodes.folder / pki.CA_CERTIFICATE
        (folder / "key").symlink_to(nodes.folder / "key")
        environment = {
            "HEROCTL_ADDR": address,
            "HEROCTL_TOKEN": token,
            "HEROCTL_CACERT": str(ca_file),
        }
        pids = nodes.process_ids()
        ordered = [pids.pop(leader), *pids.values()]
        with (
            Client(address, token=token, ca_file=ca_file).within(TIMEOUT_S) as cp,
            _open_site(cp, rows, folder, environment, nodes.socket(leader), ordered) as site,
        ):
            cp.connect()
            yield site


@contextmanager
def open_backups(folder: Path, multiple: int) -> Iterator[Site]:
    """Fill a MinIO bucket with a month of backups, and start a node that was restored from it."""
    with ExitStack() as stack:
        (folder / "minio").mkdir()
        bucket = stack.enter_context(run_minio(folder / "minio")).server
        secret_file = folder / "s3-secret"
        secret_file.touch(0o600)
        secret_file.write_text(bucket.secret_access_key)
        storage = replace(
            bucket.storage(), secret_access_key=None, secret_access_key_file=secret_file
        )
        backup = Backup(enabled=True, storage=(storage,), continuous=Continuous())
        cluster = Cluster(name=deploy_history.CLUSTER)
        nodes = Serving(
            folder, 1, tls=False, election_ms=1000, backup=backup,
            adjust=lambda configs: [replace(config, cluster=cluster) for config in configs],
        )  # fmt: skip
        stack.callback(nodes.stop)
        sizes = multiple * SNAPSHOTS, multiple * SEGMENTS
        key = load_key_file(folder / "key")
        objects = deploy_history.generate_steady_objects(
            *sizes, key, folder, int(time.time() * 1e3)
        )
        upload_backdated(bucket, storage.prefix, objects)
        (name,) = nodes.names
        environment = bucket.build_environment() | {"HEROCTL_CONFIG": f"{folder / name}.yaml"}
        confirmations = "--yes", "--others-destroyed", "--confirm-cluster", cluster.name
        run_command(environment, "snapshot", "restore", "--latest", *confirmations)
        nodes.start()
        nodes.leader()
        cp = stack.enter_context(Client(f"unix:{nodes.socket(name)}").within(TIMEOUT_S))
        list_runs = TypedApi(cp).list_backup_runs
        wait(lambda: any(run["state"] == "done" for run in list_runs()["items"]), TIMEOUT_S)
        pids = list(nodes.process_ids().values())
        yield stack.enter_context(_open_site(cp, 0, folder, environment, nodes.socket(name), pids))
