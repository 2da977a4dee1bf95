"""Three machines with small volumes that run the README's program on a simulated clock."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from heroctl_cli.local.cluster import LocalNode
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.injectors.small_disk import SmallDisk
from tests.harness.readme_program import read_program, replace_once
from tests.harness.servers.webhook_receiver import run_webhook_receiver

from ..site import AgingSite
from .memory import PeakMemoryMonitor

VOLUME_MIB: Final = 384
_URL: Final = '"s3://bucket/prod/"'
_WITH_RESTORE_TESTS: Final = f'{{"storage": [{_URL}], "test_restore": {{"enabled": True}}}}'
_LOGGING: Final = """import logging
logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
logging.getLogger("heroctl").setLevel(logging.INFO)
"""


class EmbeddedSite(AgingSite):
    """The README's program, with local addresses, a log and restore tests. Requires root."""

    def __init__(self, directory: Path, env: Mapping[str, str]) -> None:
        """Prepare the machines. `env` has further variables for their processes."""
        super().__init__(directory)
        self._resources = ExitStack()
        self._slack = self._resources.enter_context(run_webhook_receiver())
        self._read_message_count = 0
        self.memory = PeakMemoryMonitor()
        self._resources.callback(self.memory.close)
        self._env |= {
            "MALLOC_ARENA_MAX": "512",  # This is glibc's default on a host with 64 cores.
            "SLACK_URL": self._slack.url,
            "AWS_ENDPOINT_URL": self.bucket.endpoint,
            "AWS_ACCESS_KEY_ID": "example",
            "AWS_SECRET_ACCESS_KEY": "example",
            **env,
        }
        program = read_program([machine.raft for machine in self.machines], "bucket")
        program = _LOGGING + replace_once(program, _URL, _WITH_RESTORE_TESTS)
        generate_key_file(self.kit)
        self._volumes = {}
        for machine in self.machines:
            (machine.directory / "service.py").write_text(program)
            shutil.copy(self.kit, machine.directory / "cluster.key")
            machine.data_dir.symlink_to("state")
            volume = SmallDisk(machine.directory / "state", VOLUME_MIB)
            volume.mount()
            self._resources.callback(volume.unmount)
            self._volumes[machine.name] = volume

    def destroy(self, name: str) -> None:
        """Replace a stopped member's volume with an empty one."""
        self._volumes[name].unmount()
        self._volumes[name].mount()

    def move_leadership(self, name: str) -> None:
        """Make the member on a machine the leader."""

        def try_transfer() -> bool:
            status = self.status(name)
            if status["leader"] not in (None, status["node"]):
                with self.nodes[name].client() as client:
                    TypedApi(client).transfer_leader(status["node"])
                status = self.status(name)
            return status["role"] == "leader" and status["is_ready"]

        self.advance_until(try_transfer, f"{name} leads")

    def take_sent_alerts(self) -> set[str]:
        """Return the alerts whose start Slack has been told since the previous call."""
        messages = self._slack.payloads[self._read_message_count :]
        self._read_message_count += len(messages)
        text = "\n".join(message["text"] for message in messages)
        return set(re.findall(r"(?m)^(\w+), since \S+$", text))

    def locate_node(self, machine: str) -> dict[str, str]:
        return {"HEROCTL_DATA_DIR": str(self._volumes[machine].directory)}

    def close(self) -> None:
        with self._resources:
            super().close()

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        process = self.start_python(["service.py", node.raft], node.log_file, {}, node.directory)
        self.memory.watch(process.pid)
        return process
