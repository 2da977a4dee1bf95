"""A running server and agent do not depend on the files of their package."""

from __future__ import annotations

import os
import shutil
from contextlib import ExitStack
from pathlib import Path

import heroctl_cli
import heroctl_core
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.orchestration import enroll_machine
from tests.harness.cli.installed import TIMEOUT_S, is_ready, start_installed
from tests.harness.polling import wait


def copy_package(site: Path) -> None:
    for package in (heroctl_core, heroctl_cli):
        shutil.copytree(Path(package.__file__).parent, site / package.__name__)


def upgrade_package(site: Path) -> None:
    """Replace every module with one that fails, and remove a whole subpackage."""
    for path in site.rglob("*.py"):
        path.write_text("raise RuntimeError('this module is from another release')\n")
    shutil.rmtree(site / "heroctl_core/recovery")


def test_server_and_agent_keep_working_after_their_package_is_replaced(tmp_path: Path) -> None:
    site = tmp_path / "site"
    output = tmp_path / "output"
    copy_package(site)
    api_port, raft_port, job_port = find_free_ports(3)
    generate_key_file(tmp_path / "key")
    (tmp_path / "server.yaml").write_text(
        f"cluster: {{name: test}}\nnode: {{name: n1, data_dir: {tmp_path}/data}}\n"
        f'raft: {{listen: "127.0.0.1:{raft_port}"}}\napi: {{listen: "127.0.0.1:{api_port}"}}\n'
        f"backup: {{encryption_key_file: {tmp_path}/key}}\n"
    )
    with ExitStack() as stack:
        server = start_installed(
            stack, site, "server", "--bootstrap", "--config", tmp_path / "server.yaml"
        )
        client = stack.enter_context(Client(f"unix:{tmp_path}/data/heroctl.sock"))
        wait(lambda: is_ready(client), TIMEOUT_S)
        agent = start_installed(
            *(stack, site, "agent", "--machine", "m1", "--driver", "process"),
            *("--data-dir", tmp_path / "agent", "--ports", f"{job_port}-{job_port}"),
            HEROCTL_JOB_USER=str(os.geteuid()),
            HEROCTL_ADDR=f"http://127.0.0.1:{api_port}",
            HEROCTL_TOKEN=enroll_machine(client, "m1", address="127.0.0.1"),
        )
        wait(lambda: client.nodes.get("m1").status, TIMEOUT_S)

        upgrade_package(site)
        client.secrets.put("word", b"intact", metadata={"jobs": "once"})
        script = f'echo "$WORD" > {output}'
        spec = {"run_by": "heroctl", "command": ["sh", "-c", script], "secrets": {"WORD": "word"}}
        client.jobs.put("once", spec)
        wait(lambda: output.exists() and output.read_text() == "intact\n", TIMEOUT_S)
        client.snapshot.save(tmp_path / "saved.tar.gz")
        client.secrets.delete("word")
        client.snapshot.restore(tmp_path / "saved.tar.gz", confirm_cluster="test")
        assert client.secrets.get("word").value == b"intact"
        assert (server.poll(), agent.poll()) == (None, None)
