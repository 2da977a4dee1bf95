"""`heroctl server` reads its configuration again on SIGHUP."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalNode
from heroctl_core.crypto.pki import CA_CERTIFICATE, issue_certificate
from heroctl_core.errors import Busy, CommandRejected, NoKey
from tests.harness.cli.subprocesses import heroctl, make_environment
from tests.harness.forked import ForkedCluster
from tests.harness.polling import wait

DEADLINE_S = 120.0
# This server gets SIGHUP before it has read its configuration, again before it is ready, and a
# third time after Python has removed its signal handlers. SIGTERM follows the second one.
SIGNALED_SERVER = """
import signal, sys
from heroctl_cli.main import main

class LateSignal:
    def __del__(self, send=signal.raise_signal, number=signal.SIGHUP):
        send(number)

def send_signals(event, arguments):
    if event == "import" and arguments[0] in ("heroctl_core.node.control_plane", LATE_IMPORT):
        signal.raise_signal(signal.SIGHUP)
        if arguments[0] == LATE_IMPORT:
            signal.raise_signal(signal.SIGTERM)

LATE_IMPORT = "heroctl_core.orchestration"
sys.late_signal = LateSignal()
sys.addaudithook(send_signals)
main()
"""


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    """Run one node with TLS."""
    with ForkedCluster(tmp_path / "lone", size=1, tls=True) as cluster:
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        node = cluster.nodes["node-1"]
        wait_for_log_lines(
            node, 0, f", data {node.data_dir}"
        )  # It responds just before it logs this line.
        yield node


def reload(node: LocalNode, text: str, last: str) -> list[str]:
    """Write the configuration, send SIGHUP, and return the log lines up to `last`.

    Lines of other loggers, which appear on a slow machine, are filtered out.
    """
    before = node.log_file.stat().st_size
    node.config_file.write_text(text)
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    return [line for line in wait_for_log_lines(node, before, last) if "heroctl.server" in line]


def wait_for_log_lines(node: LocalNode, before: int, last: str) -> list[str]:
    """Return the log lines from byte `before` to the line that ends with `last`."""

    def result() -> str | None:
        output, found, _ = node.log_file.read_bytes()[before:].decode().partition(last + "\n")
        return output + last if found else None

    return wait(result).splitlines()


def put_100_kb(node: LocalNode) -> None:
    with node.client() as client:
        client.request("PUT", "/v1/jobs/a", body={"spec": {"text": "x" * 100_000}})


def test_reload_applies_valid_changes_and_reports_the_rest(node: LocalNode) -> None:
    """An invalid file or certificate changes nothing, and the node keeps serving."""
    running: dict[str, Any] = node.read_config()
    again = f"{node.config_file} was reloaded"
    assert len(reload(node, json.dumps(running), f"{again}: no change")) == 1

    put_100_kb(node)
    directory = Path(running["tls"]["ca_file"]).parent
    issue_certificate(directory, "node-1", out=directory / "new")
    running["tls"]["cert_file"] = str(directory / "new" / "node-1.crt")
    running["tls"]["key_file"] = str(directory / "new" / "node-1.key")
    running["limits"] = {"api_body_bytes": 65_536, "api_threads": 3}
    running["raft"]["election_timeout_ms"] = 1234
    result = reload(node, json.dumps(running), f"{again}: 5 changed")
    assert sum("INFO" in line for line in result) == 5, result
    restart = [
        line for line in result if line.endswith("; restart this server to apply the change")
    ]
    assert len(restart) == 1 and "raft.election_timeout_ms: 1234, was" in restart[0]
    with pytest.raises(CommandRejected, match="the limit is 65536"):
        put_100_kb(node)

    broken = {**running, "limits": {"api_threads": 0}, "log": {"level": "debug"}}
    nothing = f"{node.config_file} was not reloaded: the configuration is unchanged"
    result = reload(node, json.dumps(broken), nothing)
    assert "limits.api_threads: is 0; allowed: 2 or more" in result[0]
    mixed = {**running, "tls": {**running["tls"], "ca_file": str(directory / "new" / "node-1.crt")}}
    assert CA_CERTIFICATE not in mixed["tls"]["ca_file"]
    result = reload(node, json.dumps({**mixed, "log": {"format": "json"}}), nothing)
    assert "cannot be verified with tls.ca_file" in result[0]

    running["backup"] |= {"enabled": True, "schedule": "0 0 29 2 *"}
    in_the_way = node.data_dir / "backups"
    in_the_way.rename(node.data_dir / "aside")
    in_the_way.write_bytes(b"")
    reload(
        node, json.dumps(running), "was applied except for the error above: fix it and reload again"
    )
    in_the_way.unlink()
    # This is the key that needs a restart.
    reload(node, json.dumps(running), f"{again}: 1 changed")
    assert in_the_way.is_dir()

    running["log"] = {"format": "json"}
    result = reload(node, json.dumps(running), f'{again}: 2 changed", "node": "node-1"}}')
    assert {json.loads(line)["level"] for line in result} <= {"info", "warning"}
    with node.client() as client:
        assert client.get("/livez").body == {"status": "ok"}


def test_sighup_during_start_and_exit_is_neither_fatal_nor_lost(tmp_path: Path) -> None:
    with ForkedCluster(tmp_path / "lone", size=1) as cluster:
        arguments = ["server", "--bootstrap", "--config", str(cluster.nodes["node-1"].config_file)]
        done = subprocess.run(
            [sys.executable, "-c", SIGNALED_SERVER, *arguments],
            env=make_environment(),
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
    assert (done.returncode, done.stderr.count("was reloaded")) == (0, 1), done.stderr


def test_new_backup_key_takes_effect_after_restart(tmp_path: Path) -> None:
    backup = {"enabled": True, "schedule": "0 0 29 2 *"}
    with ForkedCluster(tmp_path / "lone", size=1, blocks={"backup": backup}) as cluster:
        node = cluster.nodes["node-1"]
        with_key = node.read_config()
        node.write_config({**with_key, "backup": backup})
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        here = {"HEROCTL_CONFIG": str(node.config_file)}

        def try_backup() -> subprocess.CompletedProcess[str] | None:
            """Run a backup, or return None while the node's own backup is running."""
            done = heroctl("backup", "run", **here)
            return None if done.returncode == Busy.exit_code else done

        output = "this node was started without a cluster key"
        for _ in range(2):
            done = cluster.wait(try_backup, "a backup ends")
            assert done.returncode == NoKey.exit_code and output in done.stderr
            assert "restart the server" in done.stderr
            reload(node, json.dumps(with_key), "1 changed")
        cluster.stop()
        cluster.start()
        cluster.wait_ready()
        assert cluster.wait(try_backup, "a backup ends").returncode == 0
