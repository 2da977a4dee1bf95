"""Machines that run the README's cluster program, and the commands that its owner runs on them."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.readme_program import build_environment, read_program, replace_once
from tests.harness.servers.s3_server import S3Server, s3_server
from tests.harness.servers.webhook_receiver import run_webhook_receiver

POLL_S: Final = 0.2
_CALLBACK: Final = """
import json
from datetime import timedelta

def record_alert(message):
    with open("callback.jsonl", "a") as file:
        file.write(json.dumps(message.to_json()) + "\\n")
"""


class Machine:
    """A working directory and an address, and the program's process while it runs."""

    def __init__(self, directory: Path, address: str, environment: Mapping[str, str]) -> None:
        self.directory = directory
        self.address = address
        self.name = address.replace(":", "-")
        self.log_file = directory / "service.log"
        self.client = Client(f"unix:{directory}/state/heroctl.sock")
        self.process: subprocess.Popen[bytes] | None = None
        self._environment = environment
        directory.mkdir()

    def start(self, program: str, launcher: Sequence[str] = ()) -> None:
        """Start the program, optionally through a command that replaces itself with it."""
        (self.directory / "service.py").write_text(program)
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                [*launcher, sys.executable, "service.py", self.address],
                cwd=self.directory,
                env=self._environment,
                stdout=log,
                stderr=log,
            )

    def kill(self) -> None:
        """Kill the program, which must not have exited by itself."""
        if self.process is None:
            return
        with self.process as process:
            exit_code = process.poll()
            process.kill()
        self.process = None
        assert exit_code is None, self.log_file.read_text()

    def lose_disk(self) -> None:
        """Kill the program, and delete its data directory."""
        self.kill()
        shutil.rmtree(self.directory / "state")

    def run(self, command: str, exit_code: int = 0) -> str:
        """Run a `heroctl` command line with the variables that the manual names."""
        result = subprocess.run(
            [sys.executable, "-m", "heroctl_cli", *shlex.split(command.removeprefix("heroctl "))],
            cwd=self.directory,
            env={**self._environment, "HEROCTL_DATA_DIR": "state"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
        transcript = f"{self.directory.name}$ {command}\n{result.stderr}{result.stdout}"
        with (self.directory.parent / "commands.log").open("a") as log:
            log.write(transcript)
        assert result.returncode == exit_code, transcript
        return result.stdout

    def list_callback_alerts(self) -> list[dict[str, Any]]:
        """Return the alerts that the program's function has received."""
        file = self.directory / "callback.jsonl"
        complete_lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return [alert for line in complete_lines for alert in json.loads(line)["alerts"]]


class ReadmeSite:
    """Three machines and a spare one, with one key.

    Attributes:
        members: The machines that the program names in `peers`.
        rows: Every setting that `write_rows` has had acknowledged.
    """

    def __init__(self, directory: Path, server: S3Server, slack_url: str) -> None:
        environment = build_environment(server, slack_url)
        environment |= {"PATH": os.environ["PATH"], "HOME": str(directory), "PYTHONPATH": str(ROOT)}
        self.machines = [
            Machine(directory / f"m{number}", f"127.0.0.1:{port}", environment)
            for number, port in enumerate(find_free_ports(4))
        ]
        self.members = self.machines[:3]
        self.spare = self.machines[3]
        self.rows: dict[str, object] = {}
        self._bucket = server.bucket
        first, *others = self.machines
        first.run("heroctl key generate cluster.key")
        for machine in others:
            shutil.copy(first.directory / "cluster.key", machine.directory)

    def read_program(self) -> str:
        """Return the README's program with the current peers."""
        return read_program([member.address for member in self.members], self._bucket)

    def start(self, *machines: Machine) -> None:
        """Start the program with the current peers, a frequent schedule and an alert function."""
        program = self.read_program()
        program = replace_once(program, '"0 3 * * *"', "every=timedelta(seconds=5)")
        program = replace_once(program, "alerts=[", "alerts=[record_alert, ")
        for machine in machines:
            machine.start(_CALLBACK + program)

    def close(self) -> None:
        """Kill every process."""
        for machine in self.machines:
            machine.client.close()
            if machine.process is not None:
                with machine.process as process:
                    process.kill()

    def write_rows(self, machine: Machine, count: int = 20) -> None:
        """Write new settings through one machine."""
        for _ in range(count):
            name = f"rows/{len(self.rows)}"
            self.rows[name] = os.urandom(8).hex()
            wait(partial(machine.client.settings.put, name, self.rows[name]))

    def check_rows(self, machine: Machine) -> None:
        """Wait until the machine answers a read. Its first answer must have every row."""
        answers = wait(lambda: [read_rows(machine)], every_s=POLL_S)
        assert answers == [self.rows], f"{machine.name}: {len(answers[0])} of {len(self.rows)}"

    def wait_until_whole(self) -> None:
        """Wait until exactly the members vote and serve, and check that each has every row."""
        names = sorted(member.name for member in self.members)

        def is_whole(machine: Machine) -> bool:
            status = machine.client.get("/v1/status").body
            voters = sorted(member["name"] for member in status["members"] if member["voter"])
            return (status["mode"], status["fencing"], voters) == ("NORMAL", "serving", names)

        wait(lambda: all(map(is_whole, self.members)), every_s=POLL_S)
        for member in self.members:
            self.check_rows(member)


@contextmanager
def open_readme_site(directory: Path) -> Iterator[ReadmeSite]:
    """Yield a site with its own S3 server and webhook. Its programs are not started yet."""
    with (
        s3_server(directory / "s3") as server,
        run_webhook_receiver() as slack,
        closing(ReadmeSite(directory, server, slack.url)) as site,
    ):
        yield site


def read_rows(machine: Machine, consistency: Any = "linearizable") -> dict[str, object]:
    """Return the settings of `write_rows` as one machine answers them."""
    client = machine.client.within(POLL_S * 5)
    settings = client.settings.list(prefix="rows/", consistency=consistency)
    return {setting.name: setting.value for setting in settings}
