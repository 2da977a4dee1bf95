"""Clusters of servers or embedded members, in which each process runs a release of its own.

A release is a directory for PYTHONPATH. Every command is appended to `commands.log`.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from heroctl_cli.local.cluster import LocalNode, build_exit_with_parent_command
from heroctl_core import Client, __version__
from heroctl_core.crypto.pki import CA_CERTIFICATE
from tests.harness.injectors.emulated_network import EmulatedNetwork
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.programs import rolling_programs
from tests.harness.programs.tcp_proxy import TcpProxy
from tests.harness.servers.s3_server import S3Server
from tests.harness.sites.empty_site import EmptySite, find_loopback_addresses

NEW: Final = ROOT
POLL_S: Final = 0.2
_WRITES_PER_STEP: Final = 20


def _start_program(directory: Path, env: dict[str, str], *words: str) -> subprocess.Popen[bytes]:
    """Start one of `rolling_programs`, and append its output to `server.log`."""
    command = [*build_exit_with_parent_command(), sys.executable, "-m", rolling_programs.__name__]
    with (directory / "server.log").open("ab") as log:
        return subprocess.Popen(
            [*command, *words],
            cwd=directory,
            env=os.environ | env,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def select_release(release: Path) -> dict[str, str]:
    """Return the variables with which a process imports a release, and this checkout's tests."""
    return {"PYTHONPATH": f"{release}{os.pathsep}{ROOT}"}


class RollingSite(EmptySite, ABC):
    """The machines a, b and c with the old release, and the spare machine d with the new one.

    Attributes:
        client: The test's own client, which reaches any running member.
        client_env: The variables that lead a program to the members, including the spare one.
    """

    def __init__(
        self, directory: Path, old: Path, s3: S3Server, addresses: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(directory, addresses or find_loopback_addresses("a", "b", "c", "d"))
        self.old = old
        self.s3 = s3
        self.backup_url = f"s3://{s3.bucket}/prod/"
        self._spare = self.nodes.pop("d")
        for machine in self.machines:
            release = NEW if machine is self._spare else old
            machine.env = s3.build_environment() | select_release(release)
        sockets = ",".join(f"unix:{machine.socket}" for machine in self.machines)
        self.client = Client(sockets).within(DEADLINE_S)
        self.client_env = {"HEROCTL_ADDR": sockets}

    @abstractmethod
    def turn_recover_on(self, name: str) -> None:
        """Make a member use `recover` from its next start."""

    @abstractmethod
    def _add_member(self, name: str) -> None:
        """Start a new member, and give the others its address for their next start."""

    def run(self, name: str, *words: object) -> str:
        """Run a `heroctl` command with a machine's release, and return its output."""
        node = self.nodes[name]
        arguments = [str(word) for word in words]
        result = subprocess.run(
            [sys.executable, "-m", "heroctl_cli", *arguments],
            cwd=node.directory,
            env=os.environ | node.env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
        transcript = f"{name}$ heroctl {' '.join(arguments)}\n{result.stderr}{result.stdout}"
        with (self.directory / "commands.log").open("a") as log:
            log.write(transcript)
        assert result.returncode == 0, transcript
        return result.stdout

    def restart(self, name: str, release: Path) -> None:
        """Restart a member with a release, and wait until all members are connected."""
        assert self.stop(name) == {name: 0}, self.read_log_tail(name)
        self.nodes[name].env |= select_release(release)
        self.start(name)
        self.wait_for_all_voters()
        assert (self.status(name)["version"] == __version__) is (release == NEW)

    def replace_machine(self, name: str) -> None:
        """Lose a machine, remove its member, and add the spare machine."""
        self.kill(name)
        self.destroy(name)
        del self.nodes[name]
        self.run(self.wait_leader(), "cluster", "remove", name, "--yes")
        self.nodes[self._spare.name] = self._spare
        self._add_member(self._spare.name)
        self.wait_for_all_voters()

    def list_peers(self) -> list[str]:
        """Return the Raft addresses of the current members."""
        return [node.raft for node in self.nodes.values()]

    def close(self) -> None:
        """Kill every member."""
        self.client.close()
        self.kill()


class ServerSite(RollingSite):
    """Servers that `heroctl init` and `join` set up. Programs reach them over TLS, with a token."""

    def create_cluster(self) -> None:
        """Set up and start the three servers."""
        for machine in self.machines:
            machine.env["HEROCTL_CONFIG"] = str(machine.config_file)
        credentials = self.directory / "s3-credentials"
        credentials.touch(0o600)
        credentials.write_text(
            f"AWS_ACCESS_KEY_ID={self.s3.access_key_id}\n"
            f"AWS_SECRET_ACCESS_KEY={self.s3.secret_access_key}\n"
        )
        options = ["--cluster=prod", f"--kit={self.key_file}", f"--backup={self.backup_url}"]
        options += [f"--endpoint={self.s3.endpoint_url}", f"--s3-ca-file={self.s3.ca_file}"]
        self._set_up("a", "init", *options, f"--s3-credentials={credentials}")
        self._join("b")
        self._join("c")
        self.wait_for_all_voters()
        self.tls_dir.mkdir()
        (self.tls_dir / CA_CERTIFICATE).write_text(self.run("a", "tls", "ca"))
        self.client_env = {
            "HEROCTL_ADDR": ",".join(f"https://{machine.api}" for machine in self.machines),
            "HEROCTL_CACERT": str(self.tls_dir / CA_CERTIFICATE),
            "HEROCTL_TOKEN_FILE": str(self.make_token()),
        }

    def turn_recover_on(self, name: str) -> None:
        """Set `cluster.recover` and the destination, because an empty node has no shared block."""
        storage = {
            "type": "s3",
            "bucket": self.s3.bucket,
            "prefix": "prod/",
            "endpoint_url": self.s3.endpoint_url,
            "ca_file": str(self.s3.ca_file),
            "offsite": True,
        }
        self._edit_config(name, "backup", enabled=True, storage=[storage], continuous={})
        self._edit_config(name, "backup", test_restore={"enabled": True})
        self._edit_config(name, "cluster", recover=True)
        self.run(name, "config", "check")

    def _add_member(self, name: str) -> None:
        self._join(name)
        for member in self.nodes:
            self._edit_config(member, "raft", peers=self.list_peers())

    def _join(self, name: str) -> None:
        self._set_up(name, "join", self.nodes["a"].raft, f"--key-file={self.key_file}")

    def _set_up(self, name: str, *words: str) -> None:
        self.run(name, *words, f"--name={name}", f"--address={self.nodes[name].raft}")
        self.start(name)
        self.wait_ready(name)

    def _edit_config(self, name: str, block: str, **keys: Any) -> None:
        config = self.nodes[name].read_config()
        config[block] |= keys
        self.nodes[name].write_config(config)


class EmbeddedSite(RollingSite):
    """Programs that open a member from arguments, with an extension and a task, without YAML."""

    def __init__(
        self,
        directory: Path,
        old: Path,
        s3: S3Server,
        addresses: Mapping[str, str] | None = None,
        *,
        is_standalone: bool = False,
    ) -> None:
        super().__init__(directory, old, s3, addresses)
        if is_standalone:
            self.nodes = {"a": self.nodes["a"]}
        for machine in self.machines:
            machine.env["HEROCTL_DATA_DIR"] = str(machine.data_dir)
        self._is_standalone = is_standalone
        self._runs_file = directory / "task-runs"
        self._runs_file.touch()
        self._names_with_recover: set[str] = set()

    def create_cluster(self) -> None:
        """Generate the key, and start the programs."""
        self.run("a", "key", "generate", self.key_file)
        self.start()
        self.wait_for_all_voters()

    def turn_recover_on(self, name: str) -> None:
        """Add `recover=True` to a program's arguments."""
        self._names_with_recover.add(name)

    def list_task_runs(self) -> list[str]:
        """Return the due time of each run that has started, and require that none is repeated."""
        runs = self._runs_file.read_text().split()
        assert len(runs) == len(set(runs))
        return runs

    @contextmanager
    def run_empty_copy(
        self, release: Path, *, is_standalone: bool = False
    ) -> Iterator[EmbeddedSite]:
        """Run empty nodes with `recover` and this site's key and bucket. Requires root.

        Their network namespace reaches only the bucket. Members have the original addresses there,
        so that nothing but the sign of life keeps them from recovering.
        """
        directory = Path(tempfile.mkdtemp(prefix="copy-", dir=self.directory))
        addresses = {machine.name: machine.raft for machine in self.machines}
        port = urlsplit(self.s3.endpoint_url).port
        assert port is not None
        with (
            EmulatedNetwork(["copy"]) as network,
            closing(TcpProxy(port, ("127.0.0.1", port), listen_in=network.enter("copy"))),
            EmbeddedSite(
                directory, release, self.s3, addresses, is_standalone=is_standalone
            ) as copy,
        ):
            shutil.copy(self.key_file, copy.key_file)
            for name in copy.nodes:
                copy.turn_recover_on(name)
                with network.enter("copy"):
                    copy.start(name)
                wait(partial(copy.status, name), every_s=POLL_S)
            yield copy

    def _add_member(self, name: str) -> None:
        self.start(name)

    def _spawn_process(self, node: LocalNode, _arguments: list[str]) -> subprocess.Popen[bytes]:
        options: dict[str, object] = {
            "data_dir": str(node.data_dir),
            "key_file": str(self.key_file),
            "backup": self.backup_url,
        }
        if self._is_standalone:
            options["socket"] = True
        else:
            options |= {"name": node.name, "listen": node.raft, "peers": self.list_peers()}
        if node.name in self._names_with_recover:
            options["recover"] = True
        return _start_program(node.directory, node.env, *self._name_program(), json.dumps(options))

    def _name_program(self) -> list[str]:
        """Return the words for `rolling_programs` that precede the arguments of `open`."""
        return ["member", str(self._runs_file)]


class OldClient:
    """A client process of the old release. Each of its writers writes up to ten times a second."""

    def __init__(self, site: RollingSite, name: str, *writers: str) -> None:
        self._directory = site.directory / name
        self._directory.mkdir()
        self._records = self._directory / "records"
        self._records.touch()
        self._writers = writers
        env = site.client_env | select_release(site.old)
        self._process = _start_program(self._directory, env, "client", str(self._records), *writers)

    def read_acknowledged(self) -> dict[str, int]:
        """Return the revision of each acknowledged write, by key."""
        complete_lines = self._records.read_text().split("\n")[:-1]
        return {key: revision for key, revision, *_ in map(json.loads, complete_lines)}

    def wait_for_writes(self) -> None:
        """Wait until every writer has written some more. Fail if any write has ever failed."""
        goal = self._count_writes() + Counter(dict.fromkeys(self._writers, _WRITES_PER_STEP))
        wait(lambda: self._count_writes() >= goal, every_s=POLL_S)

    def stop(self) -> None:
        """Let the current writes finish, and require that all succeeded and reached the cache."""
        self._process.terminate()
        assert self._process.wait(DEADLINE_S) == 0, self._read_log()

    def close(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.wait()

    def _count_writes(self) -> Counter[str]:
        assert self._process.poll() is None, self._read_log()
        return Counter(key.rpartition("/")[0] for key in self.read_acknowledged())

    def _read_log(self) -> str:
        return (self._directory / "server.log").read_text()
