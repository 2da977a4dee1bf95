"""Find the nodes that are still running before a restore."""

from __future__ import annotations

from collections.abc import Sequence

from ..base.clock import Clock
from ..config.model import Config
from ..crypto.keys import BackupKey
from ..raft.network.probe import ProbeIdentity, probe_addresses
from ..recovery.facts import ProbedPeer
from .keys import derive_proof_key, read_credentials


def probe_peers(
    addresses: Sequence[str],
    cluster_name: str,
    keys: Sequence[BackupKey],
    config: Config | None,
    clock: Clock,
) -> list[ProbedPeer]:
    """Return the cluster members that respond at `addresses`, for the restore plan.

    One of `keys` must be the cluster's secrets key. `config` supplies the TLS certificates to
    present.
    """
    if not addresses:
        return []
    identity = ProbeIdentity(
        cluster_name,
        config.node.name if config is not None else "probe",
        {key.key_id: derive_proof_key(key) for key in keys},
        read_credentials(config, clock) if config is not None else None,
    )
    return [
        ProbedPeer(address, hello.name, hello.cluster_id, hello.has_quorum, hello.lineage)
        for address, hello in probe_addresses(addresses, identity)
        if hello.cluster_id
    ]
