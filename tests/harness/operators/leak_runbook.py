"""Follow the runbook "A key has leaked" on servers, embedded nodes and pods, as the page has it."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from typing import Final

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.errors import Busy, CommandRejected
from tests.harness.forked import run_command
from tests.harness.operators.operated_site import CLUSTER, OperatedSite, SiteMachine
from tests.harness.paths import ROOT
from tests.harness.polling import wait

_SIZE: Final = 3
# As with the real kubectl, a pod has neither the caller's files nor, without -i, its input.
_SHELL_FUNCTIONS: Final = f"""
heroctl() {{ {shlex.quote(sys.executable)} -m heroctl_cli "$@"; }}
sudo() {{ "$@"; }}
kubectl() {{
  case "$*" in
    "exec heroctl-0 -- "*) (cd "$(dirname "$HEROCTL_CONFIG")"; "${{@:4}}" < /dev/null) ;;
    "exec -i heroctl-0 -- "*) cat | (cd "$(dirname "$HEROCTL_CONFIG")"; "${{@:5}}") ;;
    "create secret generic heroctl --from-file backup.key="*) cat "${{6#*=}}" ;;
    "patch --patch-file /dev/stdin secret/heroctl") cat > new; chmod 400 new; mv -f new secret ;;
    "rollout restart statefulset heroctl" | "rollout status statefulset heroctl") ;;
    *) false ;;
  esac
}}
"""


def _read_steps(heading: str) -> dict[int, list[str]]:
    """Return the commands under a heading by step. Those before the first step have number 0."""
    page = (ROOT / "docs/how-to/keys.md").read_text(encoding="utf-8")
    steps: dict[int, list[str]] = {}
    number = 0
    for line in page.split(f"# {heading}\n")[1].split("\n#")[0].splitlines():
        if start := re.match(r"(?:Step )?(\d)[.:]", line):
            number = int(start[1])
        elif command := re.match(r" *\$ (.*)", line):
            steps.setdefault(number, []).append(command[1])
    return steps


class Servers:
    """Three servers that were set up with `init` and `join`, and their operator.

    Attributes:
        token: The operator's current bootstrap token.
        ca_file: The CA file of the operator's client.
    """

    name = CLUSTER

    def __init__(self, site: OperatedSite) -> None:
        self.site = site
        self.steps = _read_steps("A key has leaked")
        self.ca_file = site.directory / "ca.crt"
        self.nodes = self._create_nodes()
        self.first = self.nodes[0]
        self.start()
        self.token = self.first.must("acl", "bootstrap").strip()
        self.ca_file.write_text(self.first.must("tls", "ca", "--cluster", self.name))

    def _create_nodes(self) -> list[SiteMachine]:
        first = self.site.create_cluster()
        for _ in range(_SIZE - 1):
            self.site.add_machine().join(first)
        return list(self.site.machines)

    def start(self) -> None:
        """Start the nodes that are not running, and wait until all of them vote."""

        def is_complete(node: SiteMachine) -> bool:
            status = node.get("/v1/status")
            voters = sum(member["voter"] for member in status["members"])
            return (status["mode"], voters) == ("NORMAL", len(self.nodes))

        for node in self.nodes:
            node.start()
        wait(lambda: all(map(is_complete, self.nodes)), every_s=0.1)

    def _build_client_env(self, node: SiteMachine, token: str) -> dict[str, str]:
        """Return the environment of a client that calls `node` with `token`."""
        address = f"https://{node.api_address}"
        return {
            "HEROCTL_ADDR": address,
            "HEROCTL_CACERT": str(self.ca_file),
            "HEROCTL_TOKEN": token,
        }

    def accepts(self, token: str, node: SiteMachine) -> bool:
        """Return whether `node` accepts `token` from a client with the operator's CA file."""
        env = {"HOME": str(self.site.directory), **self._build_client_env(node, token)}
        result = run_command("job", "list", env=env, cwd=self.site.directory)
        assert result.returncode == 0 or "token" in result.stderr, result.stderr
        return result.returncode == 0

    def change_key(self) -> None:
        """Follow steps 1 to 5, and put the new kit in the site's vault."""
        self._run_step(1, self.first)
        self._run_step(2, self.first)
        self.site.kit = self.site.directory / "vault-copy.txt"
        shutil.copy(self.site.directory / "kit.txt", self.site.kit)
        self._install_kit()
        self._run_shell(self.steps[4], self._build_client_env(self.first, self.token))
        assert "refuses the earlier keys" in self._run_step(5, self.first)

    def replace_tokens(self) -> None:
        """Follow the remaining steps."""
        self.token = find_token(self._run_step(6, self.first))
        self.back_up()

    def back_up(self) -> None:
        """Follow the last step. It is refused while the snapshot after a restore is being made."""
        assert max(self.steps) == 7
        wait(lambda: self._run_step(7, self.first))

    def replace_machines(self) -> None:
        """Lose every node, and provide one empty machine at the address of the first."""
        self.site.close()
        machine = self.site.add_machine()
        machine.address = self.first.address
        machine.api_address = self.first.api_address
        self.first = machine
        self.nodes = [machine]

    def _install_kit(self) -> None:
        for node in self.nodes:
            self._run_step(3, node)
            node.stop()
            self.start()

    def _run_step(self, number: int, node: SiteMachine) -> str:
        return self._run_shell(self.steps[number], {"HEROCTL_CONFIG": str(node.config_file)})

    def _run_shell(self, lines: list[str], env: dict[str, str]) -> str:
        result = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", "\n".join([_SHELL_FUNCTIONS, *lines])],
            env={"PATH": os.environ["PATH"], "HOME": str(self.site.directory), **env},
            cwd=self.site.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        print(*lines, result.stderr + result.stdout, sep="\n")
        if re.search(r"backup run \S+ is (in progress|already requested)", result.stderr):
            raise Busy(result.stderr)
        assert result.returncode == 0, result.stderr
        return result.stdout


class Pods(Servers):
    """Servers like those of kubernetes.yaml: one Secret, fixed peers and `cluster.recover`."""

    def __init__(self, site: OperatedSite) -> None:
        super().__init__(site)
        for lines in self.steps.values():
            lines[:] = [line.replace("sudo", "kubectl exec heroctl-0 --") for line in lines]
        self.steps |= _read_steps("On Kubernetes")

    def _create_nodes(self) -> list[SiteMachine]:
        generate_key_file(self.site.kit)
        secret = shutil.copy(self.site.kit, self.site.directory / "secret")
        pods = [self.site.add_machine() for _ in range(_SIZE)]
        peers = {pod.directory.name: pod.address for pod in pods}
        for pod in pods:
            pod.write_config(encryption_key_file=str(secret))
            raft = {"listen": pod.address, "peers": peers}
            cluster = {"name": self.name, "recover": True}
            pod.edit_config(cluster=cluster, raft=raft, tls={"auto": True})
        return pods

    def _install_kit(self) -> None:
        self._run_step(3, self.first)
        for pod in reversed(self.nodes):
            pod.stop()
            self.start()


class _Service(SiteMachine):
    """A machine without server.yaml, whose node is embedded in this process."""

    def __init__(self, site: OperatedSite, name: str) -> None:
        super().__init__(site, name)
        self.data_dir, self.key_file = self.directory / "state", self.directory / "cluster.key"
        self._env = {
            "HOME": str(site.directory),
            "HEROCTL_DATA_DIR": str(self.data_dir),
        }
        self.plane: ControlPlane | None = None
        self.directory.mkdir()
        shutil.copy(site.kit, self.key_file)

    def start(self) -> None:
        self.plane = self.plane or ControlPlane.open(
            data_dir=self.data_dir,
            key_file=self.key_file,
            listen=self.address,
            peers=[machine.address for machine in self.site.machines[:_SIZE]],
            backup=self.site.store,
            wait_s=0,
        )

    def stop(self) -> None:
        if self.plane is not None:
            self.plane.close()
            self.plane = None


class EmbeddedNodes(Servers):
    """Three services that each embed a member, and check tokens through the library."""

    name = "heroctl"

    def __init__(self, site: OperatedSite) -> None:
        super().__init__(site)
        for lines in self.steps.values():
            lines[:] = [line.removeprefix("sudo ") for line in lines if "ca.crt" not in line]
        self.steps |= _read_steps("With embedded nodes")

    def _create_nodes(self) -> list[SiteMachine]:
        generate_key_file(self.site.kit)
        self.site.machines += [_Service(self.site, f"service{number}") for number in range(_SIZE)]
        return list(self.site.machines)

    def _build_client_env(self, node: SiteMachine, token: str) -> dict[str, str]:
        if isinstance(node, _Service):
            return {"HEROCTL_DATA_DIR": str(node.data_dir)}
        return super()._build_client_env(node, token)

    def accepts(self, token: str, node: SiteMachine) -> bool:
        if not isinstance(node, _Service):  # `heroctl recover` sets up a server.
            self.ca_file = self.site.directory / "kit.txt.ca.crt"
            return super().accepts(token, node)
        assert node.plane is not None
        try:
            node.plane.acl.authenticate(token)
        except CommandRejected:
            return False
        return True

    def _run_step(self, number: int, node: SiteMachine) -> str:
        (export,) = self.steps[0]
        export = export.replace("=", f"={node.directory.name}/")
        return self._run_shell([export, *self.steps[number]], {})


def find_token(output: str) -> str:
    """Return the one token in a command's output."""
    (token,) = re.findall(r"heroctl_[0-9a-f]{16}_\S+", output)
    return str(token)
