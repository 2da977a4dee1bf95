"""The CLI's exit codes, from real commands against real nodes."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from tests.harness.cli.subprocesses import heroctl, make_environment
from tests.harness.forked import ForkedCluster

JOB = "{name: web, spec: {n: 1}}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Run the cluster for the tests that leave it unchanged."""
    with run_cluster(tmp_path_factory.mktemp("codes") / "cluster") as three:
        yield three


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Run a cluster for one test, which may kill its nodes."""
    with run_cluster(tmp_path / "cluster") as three:
        yield three


@contextmanager
def run_cluster(directory: Path) -> Iterator[LocalCluster]:
    """Run three nodes with a token, a job, a snapshot and a second key."""
    with ForkedCluster(directory) as three:
        three.start()
        three.wait_for_all_voters()
        three.make_token()
        (directory / "web.yaml").write_text(JOB)
        (directory / "policy.yaml").write_text("{name: none, rules: []}")
        (directory / "token.yaml").write_text("{name: weak, policies: [none]}")
        at = {"HEROCTL_CONFIG": str(three.nodes["node-1"].config_file)}
        for arguments in (
            ("job", "put", "-f", directory / "web.yaml"),
            ("acl", "policy", "put", "-f", directory / "policy.yaml"),
            ("snapshot", "save", directory / "snap"),
            ("key", "generate", directory / "other.key"),
        ):
            done = heroctl(*arguments, **at)
            assert done.returncode == 0, done.stderr
        made = heroctl("acl", "token", "put", "-f", directory / "token.yaml", "-o", "json", **at)
        (directory / "weak").write_text(json.loads(made.stdout)[0]["token"])
        (directory / "weak").chmod(0o600)
        archive = bytearray((directory / "snap").read_bytes())
        archive[-5000] ^= 1
        (directory / "damaged").write_bytes(archive)
        yield three


@pytest.mark.parametrize(
    ("code", "line"),
    [
        (0, "job get web"),
        (1, "snapshot save {0}/none/snap"),
        (2, "job get"),
        (3, "job get web --addr 127.0.0.1:1"),
        (5, "job get web --addr {api}"),
        (6, "job get nope"),
        (7, "snapshot verify {0}/damaged --key-file {0}/backup.key"),
        (8, "snapshot verify {0}/snap --key-file {0}/other.key"),
        (9, "snapshot restore {0}/snap --force-bootstrap --yes --confirm-cluster local"),
        (13, "server --config {0}/node-1/server.yaml"),
        (14, "job put -f {0}/web.yaml --expect 0"),
    ],
)
def test_command_exits_with_its_code_and_reports_it_on_stderr(
    cluster: LocalCluster, code: int, line: str
) -> None:
    node = cluster.nodes["node-1"]
    arguments = line.format(cluster.directory, api=node.api).split()
    more = {"HEROCTL_CONFIG": str(node.config_file), "HEROCTL_OUTPUT": "json"}
    done = heroctl(*arguments, **more, HEROCTL_TOKEN_FILE=str(cluster.directory / "weak"))
    assert done.returncode == code, done.stderr
    if code and arguments[0] != "server":
        assert json.loads(done.stderr.splitlines()[-1])["code"] == code


def test_watch_fails_over_and_exits_130_on_interrupt(own_cluster: LocalCluster) -> None:
    nodes = own_cluster.nodes
    more = {
        "HEROCTL_ADDR": ",".join(node.api for node in nodes.values()),
        "HEROCTL_TOKEN_FILE": str(own_cluster.token_file),
    }
    command = [sys.executable, "-u", "-m", "heroctl_cli", "job", "watch", "--since", "1.0"]

    def restore_sigint() -> None:  # A background runner may have ignored SIGINT.
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        env=make_environment(**more), preexec_fn=restore_sigint,
    ) as watch:  # fmt: skip
        assert watch.stdout is not None and watch.stderr is not None
        assert watch.stdout.readline().startswith("put job web: ")
        own_cluster.kill("node-1")
        assert "resuming from 1." in watch.stderr.readline()
        own_cluster.wait_leader()
        after = own_cluster.directory / "after.yaml"
        after.write_text("{name: after, spec: {}}")
        put = heroctl("job", "put", "-f", after, HEROCTL_CONFIG=str(nodes["node-2"].config_file))
        assert put.returncode == 0, put.stderr
        assert watch.stdout.readline().startswith("put job after: ")
        watch.send_signal(signal.SIGINT)
        watch.communicate(timeout=30)
    assert watch.returncode == 130


def test_lost_response_exits_15(cluster: LocalCluster) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def hang_up() -> None:
            for _ in range(2):  # The command retries once with the same request id.
                connection, _ = listener.accept()
                connection.recv(100_000)
                connection.close()

        thread = threading.Thread(target=hang_up, daemon=True)
        thread.start()
        addr = f"127.0.0.1:{listener.getsockname()[1]}"
        done = heroctl("job", "put", "-f", cluster.directory / "web.yaml", "--addr", addr)
        thread.join(10)
    assert done.returncode == 15 and "request id" in done.stderr, done.stderr


def test_write_without_quorum_exits_4(own_cluster: LocalCluster) -> None:
    own_cluster.kill("node-2", "node-3")
    own_cluster.wait(lambda: own_cluster.status("node-1")["mode"] == "READ_ONLY", "READ_ONLY")
    at = {"HEROCTL_CONFIG": str(own_cluster.nodes["node-1"].config_file)}
    put = heroctl("job", "put", "-f", own_cluster.directory / "web.yaml", **at)
    codes = [
        heroctl(*arguments, **at).returncode
        for arguments in (("status", "--exit-code"), ("job", "list"))
    ]
    assert [put.returncode, *codes] == [4, 4, 0], put.stderr
