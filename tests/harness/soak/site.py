"""Machines and a bucket that share a simulated clock."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from heroctl_cli.local.cluster import LocalNode, is_settled
from heroctl_core.errors import HeroctlError
from heroctl_core.responses.cluster import StatusJson
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.empty_site import EmptySite, find_loopback_addresses

from .bucket import MeteredBucket
from .clock import AgingClock

CLUSTER: Final = "demo"
START: Final = datetime(2031, 2, 24, 12, tzinfo=UTC)
HEROCTL: Final = ("-m", "heroctl_cli")
SETTLE_S: Final = 300  # The simulated time in which the cluster must do what is due.
_POLL_S: Final = 1.0
_COMMAND_TIMEOUT_S: Final = 5 * DEADLINE_S


class SoakFailure(Exception):
    """The cluster did not behave. Each argument describes one problem."""


def describe_failure(stage: str, error: SoakFailure | HeroctlError) -> list[str]:
    """Return one line for each problem that ended a run."""
    problems = error.args if isinstance(error, SoakFailure) else [error]
    return [f"{stage}: {problem}" for problem in problems]


class AgingSite(EmptySite):
    """The machines n1, n2 and so on. Leaving its context kills all of its processes.

    Attributes:
        bucket_options: The arguments that name the bucket in `init --backup` and `recover`.
        kit: The current recovery kit.
    """

    def __init__(self, directory: Path, size: int = 3) -> None:
        super().__init__(directory, find_loopback_addresses(*(f"n{i + 1}" for i in range(size))))
        self.clock = AgingClock(directory, START.timestamp())
        self.bucket = MeteredBucket(self.clock.now_s)
        self.kit = directory / "kit.txt"
        credentials = directory / "s3-credentials"
        credentials.touch(0o600)
        credentials.write_text("AWS_ACCESS_KEY_ID=example\nAWS_SECRET_ACCESS_KEY=example\n")
        self.bucket_options = (
            *("s3://backups/demo/", "--endpoint", self.bucket.endpoint),
            *("--region", "local", "--s3-credentials", str(credentials)),
        )
        self._env = {n: v for n, v in os.environ.items() if not n.startswith(("HEROCTL_", "AWS_"))}
        self._env |= {"HOME": str(directory), "AWS_EC2_METADATA_DISABLED": "true", **self.clock.env}
        self._processes: list[subprocess.Popen[bytes]] = []

    def create_cluster(self, *backup: object) -> None:
        """Set up the cluster as the manual does. `backup` are the arguments of `--backup`."""
        options = ("--backup", *backup) if backup else ()
        self.set_up_nodes("init", "--cluster", CLUSTER, "--kit", self.kit, *options)
        self.run("n1", "key", "confirm", self.kit)

    def set_up_nodes(self, *first_command: object) -> None:
        """Run `init` or `recover` on the first machine and `join` on the others, and start them."""
        first = self.machines[0]
        join = ("join", first.raft, "--key-file", self.kit)
        for machine in self.machines:
            command = first_command if machine is first else join
            self.run(machine.name, *command, "--name", machine.name, "--address", machine.raft)
            self.start(machine.name)
            self.wait_for_voters()

    def run(self, machine: str, *arguments: object) -> str:
        """Run a `heroctl` command that must succeed, and return its output."""
        words = [str(argument) for argument in arguments]
        result = subprocess.run(
            [sys.executable, *HEROCTL, *words],
            env=self._env | self.locate_node(machine),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_COMMAND_TIMEOUT_S,
        )
        if result.returncode != 0:
            raise SoakFailure(f"heroctl {' '.join(words)} failed: {result.stdout}{result.stderr}")
        return result.stdout

    def locate_node(self, machine: str) -> dict[str, str]:
        """Return the variable with which commands find a machine's node."""
        return {"HEROCTL_CONFIG": str(self.nodes[machine].config_file)}

    def stop_cleanly(self, *names: str) -> None:
        """Stop the named nodes (default: all) with SIGTERM, and check their exit codes."""
        codes = self.stop(*names, timeout_s=DEADLINE_S)
        if set(codes.values()) - {0, -signal.SIGTERM}:  # An embedded node ends with the signal.
            raise SoakFailure(f"the nodes did not stop cleanly: {codes}")

    def start_python(
        self,
        arguments: Sequence[object],
        log_file: Path,
        env: Mapping[str, str],
        cwd: Path | None = None,
    ) -> subprocess.Popen[bytes]:
        """Start Python on the simulated clock, with a pipe as its standard input."""
        # Without this process the clock stands still, so a clean shutdown would never end.
        command = ["setpriv", "--pdeathsig", "KILL", "--", sys.executable, *map(str, arguments)]
        with log_file.open("ab") as log:
            process = subprocess.Popen(
                command,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                cwd=cwd,
                env={**self._env, **env},
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def read_statuses(self) -> list[StatusJson]:
        """Return the status of each running node."""
        return [self.status(name) for name, node in self.nodes.items() if node.is_running]

    def wait_for_voters(self) -> None:
        """Wait until the running nodes are the cluster's voters, and accept writes."""

        def is_complete() -> bool:
            statuses = self.read_statuses()
            return is_settled(statuses, voter_count=len(statuses))

        self.advance_until(is_complete, "all nodes are connected voters")

    def jump_to(self, time_s: float) -> None:
        """Jump to a Unix time. Leases lapse, and several nodes hold an election.

        The jump waits until no log entry is in flight. A follower would take the old timestamp of
        such an entry for the current time. It also waits for an election to end, or a node would
        report that it has been read-only all night.
        """

        def try_jump() -> bool:
            with self.clock.stopped():
                statuses = self.read_statuses()
                last_index = max((status["last_index"] for status in statuses), default=0)
                if any(status["applied_index"] != last_index for status in statuses):
                    return False
                if not all(status["is_ready"] for status in statuses):
                    return False
                if not self._may_jump():
                    return False
                self.clock.step(time_s - self.clock.now_s())
                return True

        self.advance_until(try_jump, "all nodes are ready and have applied the log")

    def advance(self, seconds: float) -> None:
        """Let simulated time pass without a jump."""
        end_s = self.clock.now_s() + seconds
        wait(lambda: self.clock.now_s() >= end_s, DEADLINE_S * max(seconds, 1), every_s=0.01)

    def advance_until(self, condition: Callable[[], object], description: str) -> None:
        """Let time pass until `condition` is true, or raise SoakFailure after SETTLE_S."""
        self.settle(lambda: [] if condition() else [f"timed out waiting until {description}"])

    def settle(self, list_problems: Callable[[], Sequence[str]]) -> None:
        """Let time pass until there are no problems, or raise those that outlast SETTLE_S."""
        end_s = self.clock.now_s() + SETTLE_S
        while True:
            self._check_nodes_alive()
            is_last_attempt = self.clock.now_s() > end_s
            try:
                problems = list_problems()
            except HeroctlError as error:
                problems = [str(error)]
            if not problems:
                return
            if is_last_attempt:
                raise SoakFailure(*problems)
            self.advance(_POLL_S)

    def close(self) -> None:
        """Kill all processes, and stop the bucket and the clock."""
        for process in self._processes:
            with process:
                process.kill()
        self.bucket.close()
        self.clock.close()

    def _may_jump(self) -> bool:
        """Let a subclass delay a jump. The clock stands still during the call."""
        return True

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        return self.start_python([*HEROCTL, *arguments], node.log_file, node.env)
