"""Scheduled servers and the README's program, with MinIO and a webhook, on a simulated clock."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Final

from heroctl_cli.local.cluster import LocalNode
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.cli.results import CommandResult
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.forked import run_command
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.readme_program import build_environment, read_program, replace_once
from tests.harness.servers.minio_server import Minio
from tests.harness.servers.webhook_receiver import WebhookReceiver
from tests.harness.soak.site import HEROCTL, AgingSite

from .bucket import PREFIX, OffsiteBucket

KEY_FILE: Final = "cluster.key"
_CLUSTER: Final = "heroctl"
_REACTION_S: Final = 7  # Alerts are evaluated every five seconds.
_NEW_LEADER_S: Final = 45  # The backup threads notice the result of an election within 30 s.
# The setup raises the first two, and to a node, a jump looks as if the others had been silent.
_UNRELATED_ALERTS: Final = {"key_not_copied", "member_joined", "member_missing", "read_only"}


class ProtectedSite(AgingSite):
    """A cluster whose backups go to `offsite`, or to the directory `mount` if that exists.

    Attributes:
        destination: The name that the cluster has for that place.
        is_write_only: Whether nodes that start from now on declare the bucket write-only.
        written_s: The time at which each job was written.
    """

    destination: str

    def __init__(self, directory: Path, minio: Minio, pager: WebhookReceiver, size: int) -> None:
        super().__init__(directory, size)
        self.offsite = OffsiteBucket(minio, self.clock.now_s)
        self.mount = directory / "mount"
        self.pager = pager
        self.is_write_only = False
        self.written_s: list[float] = []
        self._browsers: dict[str, ConsoleBrowser] = {}
        self._server = replace(minio.server, endpoint_url=self.offsite.gateway.endpoint)
        self._env |= build_environment(self._server, pager.url)
        self._url = f"s3://{self.offsite.name}/{PREFIX}"
        generate_key_file(self.kit)
        for machine in self.machines:
            shutil.copy(self.kit, machine.directory / KEY_FILE)

    def use_directory(self) -> None:
        """Store the backups in `mount`. Call this before the nodes start."""
        self.mount.mkdir()
        self._url = str(self.mount)

    def start_with_backups(self) -> None:
        """Start the nodes, store a snapshot with one job, and write three more jobs."""
        self.start(bootstrap=True)
        self.wait_for_voters()
        self.run("n1", "key", "confirm", self.kit)
        with self.nodes["n1"].client(timeout_s=DEADLINE_S) as client:
            self.advance_until(lambda: client.backups.status().last_run_state == "done", "a backup")
            for number in range(4):
                client.jobs.put(f"job-{number}", {"image": "web:1"})
                self.written_s.append(self.clock.now_s())
                self.advance(2)
                if number == 0:
                    client.backups.run()
                elif client.backups.status().lag_s:
                    client.backups.flush()

    def skip(self, minutes: float) -> None:
        """Jump ahead, and let the nodes do what has become due. Several nodes hold an election."""
        reaction_s = _REACTION_S if len(self.nodes) == 1 else _NEW_LEADER_S
        end_s = self.clock.now_s() + minutes * 60
        if minutes * 60 > 2 * reaction_s:
            self.jump_to(end_s - reaction_s)
        self.advance(end_s - self.clock.now_s())
        # On a busy machine, a repair takes longer.
        while self.clock.now_s() < min(self.offsite.gateway.last_request_s + 2, end_s + 45):
            self.advance(1)
        self.wait_for_voters()

    def list_alerts(self) -> set[str]:
        """Return the names of the alerts that any node shows now."""
        names = {alert["name"] for status in self.read_statuses() for alert in status["alerts"]}
        return names - _UNRELATED_ALERTS

    def list_senders(self, alert: str, *, is_resolved: bool = False) -> set[str]:
        """Return the nodes that have notified the webhook that an alert has begun or ended."""
        line = rf"(?m)^{alert}, since \S+{' until ' if is_resolved else '$'}"
        texts = (each["text"] for each in self.pager.payloads if re.search(line, each["text"]))
        return {re.findall(r"Sent by (\S+)", text)[0] for text in texts}

    def list_sent_alerts(self) -> set[str]:
        """Return the names of the alerts that the webhook has received."""
        text = "\n".join(each["text"] for each in self.pager.payloads)
        return set(re.findall(r"(?m)^(\w+), since ", text)) - _UNRELATED_ALERTS

    def find_local_snapshot(self) -> Path:
        """Return the newest snapshot on any node's disk."""
        return max(self.directory.glob("n?/data/backups/*.tar.gz"), key=lambda path: path.name)

    def restore(self) -> int:
        """Restore from the destination alone on an empty machine, and count the jobs, if any."""
        target = self.directory / "restored"
        shutil.rmtree(target, ignore_errors=True)
        words = ["recover", self._url, "--key-file", str(self.kit), "--data-dir", str(target)]
        words += ["--rehearsal", "--allow-older", "--yes", "--confirm-cluster", _CLUSTER]
        command = [sys.executable, *HEROCTL, *words, "-o", "json"]
        result = subprocess.run(command, env=self._env, input="", capture_output=True, text=True)
        self._log_command(result)
        return 0 if result.returncode else int(json.loads(result.stdout)["counts"]["jobs"])

    def ask(self, machine: str, *arguments: object) -> CommandResult:
        """Run a `heroctl` command that asks a machine's node. It has the real clock."""
        result = run_command(*arguments, env=self._env | self.locate_node(machine))
        self._log_command(result)
        return CommandResult(result.returncode, result.stdout, result.stderr)

    def open_console(self, machine: str) -> ConsoleBrowser:
        """Return a browser that is logged in to the console of a machine."""
        if machine not in self._browsers:
            log_file = self.nodes[machine].directory / "console.log"
            self.start_python([*HEROCTL, "ui"], log_file, self.locate_node(machine))
            link = wait(lambda: re.search(r"(http://\S+)\s", log_file.read_text()), every_s=0.1)
            self._browsers[machine] = ConsoleBrowser(link[1])
            self._browsers[machine].log_in()
        return self._browsers[machine]

    def run(self, machine: str, *arguments: object) -> str:
        result = self.ask(machine, *arguments)
        assert result.code == 0, result
        return result.out

    def close(self) -> None:
        super().close()
        self.offsite.gateway.close()

    def _may_jump(self) -> bool:
        """Wait for a pause in the requests, because one that spans a jump would time out."""
        return self.clock.now_s() > self.offsite.gateway.last_request_s + 1.5

    def _log_command(self, result: subprocess.CompletedProcess[str]) -> None:
        with (self.directory / "commands.log").open("a") as log:
            log.write(f"$ {' '.join(result.args)}\n{result.stdout}{result.stderr}")


class WeeklyServers(ProtectedSite):
    """Servers with a weekly schedule and three copies, and no continuous backup."""

    destination = "far"

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        near = self.directory / "near"
        near.mkdir(exist_ok=True)
        backup = {
            "enabled": True,
            "schedule": "0 3 * * 0",
            "retention_days": 30,
            "encryption_key_file": str(node.directory / KEY_FILE),
            "storage": [
                {"name": "near", "type": "local", "path": str(near)},
                {"name": self.destination, "offsite": True, **self._describe_storage()}
                | ({"write_only": True} if self.is_write_only else {}),
            ],
        }
        peers = {machine.name: machine.raft for machine in self.machines}
        node.write_config(
            {
                "cluster": {"name": _CLUSTER, "bootstrap_expect": len(peers)},
                "node": {"name": node.name, "data_dir": str(node.data_dir)},
                "raft": {"listen": node.raft, "peers": peers},
                "api": {"listen": node.api, "socket": str(node.socket)},
                "backup": backup,
                "alerts": [{"type": "slack", "name": "ops", "url": self.pager.url}],
            }
        )
        return super()._spawn_process(node, arguments)

    def _describe_storage(self) -> dict[str, str]:
        if self.mount.exists():
            return {"type": "local", "medium": "nas", "path": str(self.mount)}
        return {
            "type": "s3",
            "bucket": self.offsite.name,
            "region": "us-east-1",
            "prefix": PREFIX,
            "endpoint_url": self._server.endpoint_url,
            "access_key_id": self._server.access_key_id,
            "secret_access_key": self._server.secret_access_key,
        }


class ReadmePrograms(ProtectedSite):
    """The README's program. Only its addresses and the URL of its backups are changed."""

    destination = "s3-1"

    def use_directory(self) -> None:
        super().use_directory()
        self.destination = "local-1"

    def locate_node(self, machine: str) -> dict[str, str]:
        return {"HEROCTL_DATA_DIR": str(self.nodes[machine].directory / "state")}

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        program = read_program([machine.raft for machine in self.machines], self.offsite.name)
        program = replace_once(program, f"s3://{self.offsite.name}/{PREFIX}", self._url)
        if self.is_write_only:
            bucket = {"type": "s3", "bucket": self.offsite.name, "prefix": PREFIX, "offsite": True}
            backup = {"storage": bucket | {"write_only": True}, "continuous": {"every_s": 60}}
            program = replace_once(program, f'"{self._url}"', repr(backup))
        (node.directory / "service.py").write_text(program)
        node.data_dir.symlink_to("state")
        return self.start_python(["service.py", node.raft], node.log_file, node.env, node.directory)
