"""Nodes and clients on the portable fallbacks: imitated macOS and Windows, and real gevent."""

from __future__ import annotations

import os
import stat
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.other_systems import build_environment
from tests.harness.polling import wait

CLIENT = """
import asyncio, os
from heroctl_core import AsyncClient, Client
with Client() as cp, cp.settings.follow() as settings, cp.lock("a") as lock:
    for number in range(12):  # The snapshot exceeds the size at which a file is synced midway.
        written = cp.settings.put(f"s{number}", os.urandom(95_000).hex())
    settings.wait(written.revision)
    assert len(settings) == 12 and lock.is_held
async def count():
    async with AsyncClient() as cp:
        return len(await cp.settings.list())
assert asyncio.run(count()) == 12
"""
# Run several command lines in one process, and print their exit codes last.
COMMANDS = """
import sys
from heroctl_cli import main
from heroctl_cli.terminal import streams
streams.prepare_standard_streams()
print(*[main.run(line.split()) for line in sys.argv[1:]])
"""


def run_python(
    directory: Path, environment: Mapping[str, str], program: str, *arguments: str
) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(
        [sys.executable, "-c", program, *arguments],
        cwd=directory,
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=90,
    )
    assert result.returncode == 0, result.stderr
    return result


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Run three nodes with TLS on imitated macOS, with socket paths that are too long."""
    directory = tmp_path_factory.mktemp("macos")
    environment = build_environment("macos", directory / "site")
    with LocalCluster(directory / ("x" * 100), tls=True) as cluster:
        for node in cluster.nodes.values():
            node.env |= environment | {"FULL_SYNCS": str(node.directory / "syncs")}
        cluster.start()
        cluster.wait_ready()
        yield cluster


def test_macos_cluster_syncs_fully_and_survives_a_killed_leader(cluster: LocalCluster) -> None:
    leader = cluster.nodes[cluster.wait_leader()]
    other = next(node for node in cluster.nodes.values() if node is not leader)
    syncs = (leader.directory / "syncs").stat().st_size
    with leader.client() as client:
        for number in range(20):
            client.jobs.put("before", {"number": number})
    assert (leader.directory / "syncs").stat().st_size >= syncs + 10
    assert stat.S_IMODE(leader.socket.stat().st_mode) == 0o600
    cluster.kill(leader.name)
    with other.client() as client:
        wait(lambda: client.jobs.put("after", {}))
    cluster.start(leader.name)
    cluster.wait_ready()
    with leader.client() as client:
        assert [job.name for job in client.jobs.list()] == ["after", "before"]
        metrics = str(client.get("/metrics").body)
    assert "process_open_fds" in metrics
    assert "process_resident_memory_bytes" not in metrics


def test_macos_runs_commands_under_a_lock(cluster: LocalCluster, tmp_path: Path) -> None:
    environment = build_environment("macos", tmp_path / "site")
    environment["HEROCTL_ADDR"] = f"unix:{cluster.nodes[cluster.wait_leader()].socket}"
    result = run_python(tmp_path, environment, COMMANDS, "lock b -- touch done", "status")
    assert result.stdout.splitlines()[-1] == "0 0", result.stderr
    assert (tmp_path / "done").exists()


def test_macos_reads_mounts_and_boot_id_from_its_tools(tmp_path: Path) -> None:
    outputs = {
        "mount": "/dev/disk3s1 on / (apfs, sealed, local)\nnas:/a on /Volumes/My Share (nfs)",
        "sysctl": "9B1C5E1A-0000-4000-8000-5A2B7C3D4E5F",
    }
    for name, output in outputs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\necho '{output}'\n")
        (tmp_path / name).chmod(0o700)
    program = """
from heroctl_core.base.files import mounts; from heroctl_core.base import portable
print(*map(mounts.detect_file_system, ("/Users/ann", "/Volumes/My Share/state")))
print(portable.read_boot_id())
"""
    environment = build_environment("macos", tmp_path / "site") | {"PATH": str(tmp_path)}
    assert run_python(tmp_path, environment, program).stdout == f"apfs nfs\n{outputs['sysctl']}\n"


def test_windows_clients_and_remote_commands_work(cluster: LocalCluster, tmp_path: Path) -> None:
    cluster.make_token()
    token_file = tmp_path / "token"
    token_file.write_bytes(cluster.token_file.read_bytes())
    token_file.chmod(0o666)  # Windows reports this mode for every writable file.
    environment = build_environment("windows", tmp_path / "site") | {
        "HEROCTL_ADDR": f"https://{cluster.nodes[cluster.wait_leader()].api}",
        "HEROCTL_TOKEN_FILE": str(token_file),
        "HEROCTL_CACERT": str(cluster.tls_dir / "ca.crt"),
    }
    run_python(tmp_path, environment, CLIENT)
    (tmp_path / "job.yaml").write_text("{kind: job, name: web, spec: {}}")
    (tmp_path / "a.tar.gz.partial").write_text("left by a killed command")
    commands = (
        *(
            "status",
            "version",
            "apply -f job.yaml",
            "job delete web --yes",
            "lock list",
            "task list",
        ),
        *("secret list", "ingress list", "snapshot save a.tar.gz", "key generate new.key"),
        f"snapshot verify a.tar.gz --key-file {cluster.key_file}",
        "snapshot restore a.tar.gz --online --dry-run",
    )
    result = run_python(tmp_path, environment, COMMANDS, *commands)
    assert result.stdout.splitlines()[-1].split() == ["0"] * len(commands), result.stderr
    assert not list(tmp_path.glob("*.partial"))


def test_windows_imports_every_module_and_refuses_to_run_a_node(tmp_path: Path) -> None:
    program = """
import importlib, pkgutil, heroctl_cli, heroctl_core
for package in (heroctl_core, heroctl_cli):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not module.name.endswith((".__main__", ".fixtures")):
            importlib.import_module(module.name)
try:
    heroctl_core.ControlPlane.open(data_dir="state")
except heroctl_core.UsageError as error:
    print(error)
"""
    commands = ("server", "dev", "lock a -- true", "task serve a --every 1h -- true")
    environment = build_environment("windows", tmp_path / "site")
    commands += tuple(
        f"{name} --config n/server.yaml"
        for name in ("recover backups", "init --cluster a --address 127.0.0.1:24977")
    )
    commands += (f"status --addr unix:{tmp_path}/heroctl.sock",)
    result = run_python(tmp_path, environment, program + COMMANDS, *commands)
    assert result.stdout == "running a node needs Linux or macOS\n2 2 2 2 2 2 3\n", result.stderr
    assert result.stderr.lower().count("needs linux or macos") == len(commands)
    assert [path.name for path in tmp_path.iterdir()] == ["site"]


def test_member_and_its_clients_work_under_gevent(cluster: LocalCluster, tmp_path: Path) -> None:
    program = """
from gevent import monkey, spawn
monkey.patch_all()
import dataclasses, sys
from heroctl_core import Client, ControlPlane, UsageError
from heroctl_core.config import load, model
try:
    ControlPlane.open(sys.argv[1])
except UsageError as error:
    print(error)
config = dataclasses.replace(load.load(sys.argv[1]), api=model.Api())
with ControlPlane.open(config) as node, Client(f"unix:{config.socket_path()}") as client:
    client.jobs.put("count", {"count": 0})
    def increment(cp):
        for _ in range(5):
            with cp.lock("count"):
                cp.jobs.put("count", {"count": cp.jobs.get("count").spec["count"] + 1})
    for greenlet in [spawn(increment, cp) for cp in (client, client, node, node)]:
        greenlet.get()
    puts = [spawn(client.settings.put, f"greenlet-{n}", n, expect=0) for n in range(20)]
    futures = [client.submit(client.settings.put_command(f"sent-{n}", n)) for n in range(20)]
    print(len({w.revision for w in [g.get() for g in puts] + [f.result() for f in futures]}))
    with client.jobs.follow() as jobs:
        count = jobs["count"].spec["count"]
        jobs.wait(client.jobs.delete("count").revision)
        print(count, "count" in jobs)
    def reload(days):
        backup = dataclasses.replace(config.backup, retention_days=days)
        node.reload(dataclasses.replace(config, backup=backup))
    for greenlet in [spawn(reload, days) for days in (40, 41)]:
        greenlet.get()
    print(node.config.backup.retention_days)
"""
    name, node = next(iter(cluster.nodes.items()))
    cluster.stop(name)
    try:
        result = run_python(tmp_path, {}, program, str(node.config_file))
    finally:
        cluster.start(name)
    assert result.stdout.splitlines() == [
        "under gevent, a process can serve the socket or api.listen, but not both",
        "40",
        "20 False",
        "41",
    ]
    cluster.wait_ready()


def test_state_of_an_embedded_member_on_macos_opens_on_linux(tmp_path: Path) -> None:
    program = """
import sys
from heroctl_core import ControlPlane, generate_key_file
generate_key_file("key")
with ControlPlane.open(data_dir="state", key_file="key", listen=sys.argv[1], bootstrap=True) as cp:
    cp.jobs.put("saved", {})
    cp.snapshot.save("a.tar.gz")
"""
    listen = f"127.0.0.1:{find_free_ports(1)[0]}"
    run_python(tmp_path, build_environment("macos", tmp_path / "site"), program, listen)
    state = tmp_path / "state"
    key = tmp_path / "key"
    with ControlPlane.open(data_dir=state, key_file=key, listen=listen) as node:
        assert [job.name for job in node.jobs.list()] == ["saved"]


def test_python_that_was_built_with_old_linux_headers_works(tmp_path: Path) -> None:
    program = """
import os, socket, time
del os.O_PATH, time.CLOCK_BOOTTIME, socket.TCP_USER_TIMEOUT
from heroctl_core import ControlPlane, connect, generate_key_file
generate_key_file("key")
os.mkdir("backups")
options = {"data_dir": "x" * 110, "key_file": "key", "backup": os.path.abspath("backups")}
with ControlPlane.open(socket=True, **options) as cp, connect(**options).lock("a"):
    cp.backups.run()
"""
    run_python(tmp_path, {}, program)
    assert any((tmp_path / "backups").glob("*.tar.gz"))
