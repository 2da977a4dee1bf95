"""Services on an emulated network that each embed a node, hold a lock and write continuously."""

from __future__ import annotations

import itertools
import math
import os
import subprocess
import sys
from typing import Final

from heroctl_cli.local.cluster import LocalNode, build_exit_with_parent_command
from heroctl_core import ControlPlane, HeroctlError
from tests.harness.injectors.emulated_cluster import EmulatedCluster
from tests.harness.paths import ROOT
from tests.harness.polling import wait

LOCK_HELD: Final = "service: the lock is held"
LOCK_LOST: Final = "service: the lock is lost"
_WRITE_INTERVAL_S: Final = 0.3


class EmulatedServices(EmulatedCluster):
    """A cluster of embedded nodes with default settings, whose API is only on the Unix sockets."""

    def count_reports(self, name: str, report: str) -> int:
        """Return how often a service has reported LOCK_HELD or LOCK_LOST, once after each write."""
        return self.nodes[name].log_file.read_text().count(report)

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        node.socket.unlink(missing_ok=True)
        node.socket.symlink_to(node.data_dir / node.socket.name)
        peers = [peer.raft for peer in self.nodes.values()]
        settings = [node.name, str(node.data_dir), str(self.key_file), node.raft, *peers]
        prefix = [*build_exit_with_parent_command(), *node.command_prefix]
        with node.log_file.open("ab") as log:
            return subprocess.Popen(
                [*prefix, sys.executable, "-P", __file__, *settings],
                stdout=log,
                stderr=log,
                env=os.environ | node.env | {"PYTHONPATH": _build_python_path()},
            )


def _build_python_path() -> str:
    """Make the harness importable, without hiding a wheel that a benchmark has selected."""
    return os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(ROOT))))


def _run_service(name: str, data_dir: str, key_file: str, listen: str, *peers: str) -> None:
    control_plane = ControlPlane.open(
        data_dir=data_dir, key_file=key_file, listen=listen, peers=list(peers), name=name
    )
    lock = control_plane.lock(name)
    numbers = itertools.count()

    def write_and_report() -> None:
        try:
            control_plane.settings.put(name, next(numbers))
        except HeroctlError as error:
            print(f"service: a write failed: {error}")
        print(LOCK_HELD if lock.is_held else LOCK_LOST, flush=True)

    wait(write_and_report, math.inf, _WRITE_INTERVAL_S)  # It repeats until the process is killed.


if __name__ == "__main__":
    _run_service(*sys.argv[1:])
