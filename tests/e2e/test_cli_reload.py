"""`heroctl server` reads its configuration again on SIGHUP."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from test_cli_server import heroctl

from heroctl_cli.cluster.local_cluster import LocalNode
from heroctl_core.crypto.pki import CA_CERTIFICATE, issue_certificate
from heroctl_core.errors import Busy, CommandRejected, NoKey
from tests.harness.forked import ForkedCluster
from tests.harness.polling import wait

DEADLINE_S = 120.0


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    """One running node with TLS."""
    with ForkedCluster(tmp_path / "lone", size=1, tls=True) as cluster:
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        node = cluster.nodes["node-1"]
        wait_said(node, 0, f", data {node.data_dir}")  # it answers a moment before that line
        yield node


def reload(node: LocalNode, text: str, last: str) -> list[str]:
    """What the server says of it between SIGHUP and the line that ends with `last`. Others write
    there, too, as when the machine is slow."""
    before = node.log_file.stat().st_size
    node.config_file.write_text(text)
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    return [line for line in wait_said(node, before, last) if "heroctl.server" in line]


def wait_said(node: LocalNode, before: int, last: str) -> list[str]:
    """The log's lines after its first `before` bytes, up to the one that ends with `last`."""

    def said() -> str | None:
        told, found, _ = node.log_file.read_bytes()[before:].decode().partition(last + "\n")
        return told + last if found else None

    return wait(said).splitlines()


def put_100_kb(node: LocalNode) -> None:
    with node.client() as client:
        client.request("PUT", "/v1/jobs/a", body={"spec": {"text": "x" * 100_000}})


def test_a_reload_takes_what_it_can_and_says_what_it_cannot(node: LocalNode) -> None:
    """Key by key. A file with a mistake changes nothing, and neither do certificates that cannot be
    used; the node serves all the time."""
    running: dict[str, Any] = node.read_config()
    again = f"{node.config_file} was reloaded"
    assert len(reload(node, json.dumps(running), f"{again}: no change")) == 1

    put_100_kb(node)
    folder = Path(running["tls"]["ca_file"]).parent
    issue_certificate(folder, "node-1", out=folder / "new")
    running["tls"]["cert_file"] = str(folder / "new" / "node-1.crt")
    running["tls"]["key_file"] = str(folder / "new" / "node-1.key")
    running["limits"] = {"api_body_bytes": 65_536, "api_threads": 3}
    running["raft"]["election_timeout_ms"] = 1234
    said = reload(node, json.dumps(running), f"{again}: 5 changed")
    assert sum("INFO" in line for line in said) == 5, said
    restart = [line for line in said if line.endswith("; restart this server to apply the change")]
    assert len(restart) == 1 and "raft.election_timeout_ms: 1234, was" in restart[0]
    with pytest.raises(CommandRejected, match="the limit is 65536"):
        put_100_kb(node)

    broken = {**running, "limits": {"api_threads": 0}, "log": {"level": "debug"}}
    nothing = f"{node.config_file} was not reloaded: the configuration is unchanged"
    said = reload(node, json.dumps(broken), nothing)
    assert "limits.api_threads: is 0; allowed: 2 or more" in said[0]
    mixed = {**running, "tls": {**running["tls"], "ca_file": str(folder / "new" / "node-1.crt")}}
    assert CA_CERTIFICATE not in mixed["tls"]["ca_file"]
    said = reload(node, json.dumps({**mixed, "log": {"format": "json"}}), nothing)
    assert "cannot be verified with tls.ca_file" in said[0]

    running["backup"] |= {"enabled": True, "schedule": "0 0 29 2 *"}
    in_the_way = node.data_dir / "backups"
    in_the_way.rename(node.data_dir / "aside")
    in_the_way.write_bytes(b"")
    reload(
        node, json.dumps(running), "was applied except for the error above: fix it and reload again"
    )
    in_the_way.unlink()
    reload(node, json.dumps(running), f"{again}: 1 changed")  # that of the restart
    assert in_the_way.is_dir()

    running["log"] = {"format": "json"}
    said = reload(node, json.dumps(running), f'{again}: 2 changed", "node": "node-1"}}')
    assert {json.loads(line)["level"] for line in said} <= {"info", "warning"}
    with node.client() as client:
        assert client.get("/livez").body == {"status": "ok"}


def test_a_backup_key_counts_after_a_restart(tmp_path: Path) -> None:
    """Until then a backup ends with the code of a missing key, and says what to do."""
    backup = {"enabled": True, "schedule": "0 0 29 2 *"}
    with ForkedCluster(tmp_path / "lone", size=1, blocks={"backup": backup}) as cluster:
        node = cluster.nodes["node-1"]
        with_key = node.read_config()
        node.write_config({**with_key, "backup": backup})
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        here = {"HEROCTL_CONFIG": str(node.config_file)}

        def backed_up() -> subprocess.CompletedProcess[str] | None:
            """When the one that the node begins by itself is over."""
            done = heroctl("backup", "run", **here)
            return None if done.returncode == Busy.exit_code else done

        told = "this node was started without a backup key"
        for _ in range(2):
            done = cluster.wait(backed_up, "a backup ends")
            assert done.returncode == NoKey.exit_code and told in done.stderr
            assert "restart the server" in done.stderr
            reload(node, json.dumps(with_key), "1 changed")
        cluster.stop()
        cluster.start()
        cluster.wait_ready()
        assert cluster.wait(backed_up, "a backup ends").returncode == 0
