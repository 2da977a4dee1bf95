"""Three nodes in one process that a test can stop and restore."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

from heroctl_core.base.clock import SystemClock
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Api, Config, Node, Raft
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.node.restores.probing import probe_peers
from heroctl_core.raft.interface import RaftStatus
from heroctl_core.recovery.facts import RestoreOptions
from tests.harness.polling import wait
from tests.harness.sites.three_nodes import ELECTION_MS, ThreeNodes


class RestorableNodes(ThreeNodes):
    """Three nodes that support offline restores."""

    def begin(self) -> Path:
        """Start the cluster, write `kept`, save an archive, write `later`; return the archive."""
        self.start()
        self.wait_ready()
        self.nodes["n0"].jobs.put("kept", {})
        archive = self.folder / "snap.tar.gz"
        self.nodes["n0"].snapshot.save(archive)
        self.nodes["n0"].jobs.put("later", {})
        return archive

    def restore(self, name: str, archive: Path, config: Config | None = None) -> None:
        """Restore offline, without a confirmation prompt."""
        config = config or self.config(name)
        keys = [load_key_file(self.key_file)]
        local = LocalSettings(
            config.node.data_dir,
            keys,
            node_name=name,
            cluster_name="test",
            address=config.raft.listen,
            peers=config.raft.peers,
        )
        probe = partial(
            probe_peers, cluster_name="test", keys=keys, config=config, clock=SystemClock()
        )
        with open_restore(archive, local, RestoreOptions(), probe=probe) as opened:
            opened.execute()

    def raft(self, name: str) -> RaftStatus:
        return self.nodes[name].status().raft

    def jobs(self) -> dict[str, list[str]]:
        """Return the job names from a linearizable read on each node."""
        return {n: [job.name for job in p.jobs.list()] for n, p in self.nodes.items()}

    def wait_for_generation(self, number: int) -> None:
        """Wait until all three nodes are voters of that generation."""
        wait(lambda: all(plane.status().generation == number for plane in self.nodes.values()))
        self.wait_ready()

    def wait_fencing(self, name: str, state: str) -> RaftStatus:
        return wait(lambda: self.raft(name) if self.raft(name).fencing == state else None)

    def scratch(self) -> Config:
        """Return the configuration of a fourth machine that has the three as peers."""
        listen, api = (f"127.0.0.1:{port}" for port in find_free_ports(2))
        raft = Raft(listen=listen, peers=self.addresses, election_timeout_ms=ELECTION_MS)
        node = Node("scratch", self.folder / "scratch")
        return replace(self.config("n0"), node=node, raft=raft, api=Api(listen=api))

    def quarantined(self, name: str) -> list[str]:
        return sorted(p.name.split("-")[0] for p in (self.folder / name / "quarantine").iterdir())
