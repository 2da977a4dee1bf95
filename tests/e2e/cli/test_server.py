"""`heroctl server` as a process: first start, shutdown, refusals and systemd notification."""

from __future__ import annotations

import json
import os
import signal
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from tests.harness.cli.subprocesses import WAIT_S, heroctl, make_environment


def run_failing_server(node: LocalNode, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a server that is expected to exit."""
    return subprocess.run(
        [sys.executable, "-m", "heroctl_cli", "server", "--config", node.config_file, *words],
        capture_output=True,
        text=True,
        check=False,
        timeout=WAIT_S,
        env=make_environment(),
        stdin=subprocess.DEVNULL,
    )


@pytest.fixture
def lone(tmp_path: Path) -> Iterator[LocalCluster]:
    """Prepare one node without starting it."""
    with LocalCluster(tmp_path / "lone", size=1) as cluster:
        yield cluster


def test_empty_directory_requires_bootstrap_flag(lone: LocalCluster) -> None:
    """A lost disk looks like a first start, so a single node must not bootstrap itself."""
    node = lone.nodes["node-1"]
    done = run_failing_server(node)
    assert done.returncode == 2 and "--bootstrap" in done.stderr
    lone.start(bootstrap=True)
    lone.wait_ready()
    assert lone.status("node-1")["generation"] == 1


def test_cluster_bootstrap_creates_single_node_cluster_once(lone: LocalCluster) -> None:
    """A service needs this command, because its unit must not contain the flag."""
    node = lone.nodes["node-1"]
    bootstrap = partial(heroctl, "cluster", "bootstrap", HEROCTL_CONFIG=str(node.config_file))
    config = node.read_config()
    config["raft"]["peers"] = {"other": "127.0.0.1:7999"}
    mine = node.config_file.read_text()
    node.write_config({**config, "cluster": {"name": "local"}})
    refused = bootstrap()
    assert refused.returncode == 2 and "raft.peers names other" in refused.stderr
    node.config_file.write_text(mine)
    named = heroctl("cluster", "bootstrap", "--config", node.config_file)
    assert "created cluster local with node node-1" in named.stdout
    lone.start()
    lone.wait_ready()
    lone.stop()
    assert bootstrap().returncode == 9


def test_writes_survive_stop_and_kill(lone: LocalCluster) -> None:
    lone.start(bootstrap=True)
    lone.wait_ready()
    with lone.nodes["node-1"].client() as client:
        client.request("PUT", "/v1/jobs/a", body={"spec": {"n": 1}})
    assert lone.stop() == {"node-1": 0}
    assert not lone.nodes["node-1"].socket.exists()
    lone.start()
    lone.wait_ready()
    with lone.nodes["node-1"].client() as client:
        client.request("PUT", "/v1/secrets/b", body={"value": "x"})
    lone.kill()
    lone.start()
    lone.wait_ready()
    with lone.nodes["node-1"].client() as client:
        assert client.get("/v1/jobs/a").body["spec"] == {"n": 1}
        assert client.get("/v1/secrets/b").body["value"] == "x"


def test_directory_in_use_exits_13_and_names_the_process(lone: LocalCluster) -> None:
    lone.start(bootstrap=True)
    lone.wait_ready()
    node = lone.nodes["node-1"]
    done = run_failing_server(node)
    assert done.returncode == 13, done.stderr
    assert node.process is not None and str(node.process.pid) in done.stderr


@pytest.mark.parametrize(("expect", "code"), [(2, 9), (0, 1)])
def test_lost_directory_exits_9_if_a_restart_could_create_a_cluster(
    lone: LocalCluster, expect: int, code: int
) -> None:
    """systemd restarts a server after code 1, with an empty directory."""
    node = lone.nodes["node-1"]
    assert heroctl("cluster", "bootstrap", "--config", node.config_file).returncode == 0
    config = node.read_config()
    config["cluster"]["bootstrap_expect"] = expect
    config["raft"]["peers"] = {"other": "127.0.0.1:1"}
    config["log"] = {"format": "json"}
    node.write_config(config)
    lone.start()
    lone.wait(lambda: ", data " in node.log_file.read_text(), "the server has started")
    node.data_dir.rename(node.directory / "moved")
    assert node.process is not None and node.process.wait(WAIT_S) == code
    error = json.loads(node.log_file.read_text().splitlines()[-1])
    assert (error["code"], error["reason"]) == (code, "node_fault")


def test_invalid_configuration_exits_2_with_every_error(lone: LocalCluster) -> None:
    node = lone.nodes["node-1"]
    node.config_file.write_text("cluster: {nmae: x}\nraft: {listen: '0.0.0.0:7101'}\n")
    done = run_failing_server(node, "--bootstrap")
    assert done.returncode == 2 and done.stdout == ""
    assert "server.yaml:1:11: cluster.nmae" in done.stderr
    assert "server.yaml:2:16: raft.listen" in done.stderr and "needs TLS" in done.stderr
    assert not node.data_dir.exists()


@pytest.mark.parametrize(
    ("content", "mode", "code"),
    [("", 0o600, 8), ("c2hvcnQ=", 0o600, 8), (None, 0o600, 8), ("x", 0o644, 2)],
)
def test_unusable_key_file_is_refused(
    lone: LocalCluster, content: str | None, mode: int, code: int
) -> None:
    lone.key_file.unlink()
    if content is not None:
        lone.key_file.write_text(content)
        lone.key_file.chmod(mode)
    done = run_failing_server(lone.nodes["node-1"], "--bootstrap")
    assert done.returncode == code, done.stderr
    assert str(lone.key_file) in done.stderr


def test_server_with_wrong_key_exits_8(lone: LocalCluster) -> None:
    """systemd does not restart on code 8. The log has both key ids but not the key."""
    lone.start(bootstrap=True)
    lone.wait_ready()
    node = lone.nodes["node-1"]
    with node.client() as client:
        client.request("PUT", "/v1/secrets/b", body={"value": "x"})
    lone.stop()
    ids = [heroctl("key", "id", lone.key_file).stdout.strip()]
    lone.key_file.unlink()
    heroctl("key", "generate", lone.key_file)
    ids.append(heroctl("key", "id", lone.key_file).stdout.strip())
    lone.start()
    assert node.process is not None and node.process.wait(WAIT_S) == 8
    result = node.log_file.read_text()
    assert all(key_id in result for key_id in ids), result
    assert lone.key_file.read_text().strip() not in result


def test_systemd_is_notified_of_ready_and_stopping(lone: LocalCluster, tmp_path: Path) -> None:
    node = lone.nodes["node-1"]
    name = f"\0heroctl-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(name)
        manager.settimeout(WAIT_S)
        process = subprocess.Popen(
            [sys.executable, "-m", "heroctl_cli", "server", "--bootstrap"],
            env=make_environment(
                NOTIFY_SOCKET="@" + name[1:], HEROCTL_CONFIG=str(node.config_file)
            ),
            stderr=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        try:
            assert manager.recv(100) == b"READY=1"
            with node.client() as client:
                assert client.get("/livez").body == {"status": "ok"}
            assert stat.S_IMODE(node.socket.stat().st_mode) == 0o600
            process.send_signal(signal.SIGTERM)
            assert manager.recv(100) == b"STOPPING=1"
            out, err = process.communicate(timeout=WAIT_S)
        finally:
            process.kill()
            process.wait()
    assert (process.returncode, out) == (0, b"")
    assert all(line[:2] == b"20" for line in err.splitlines()), err
