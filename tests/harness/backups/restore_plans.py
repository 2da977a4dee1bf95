"""Facts about archives, targets and peers, from which tests build restore plans."""

from __future__ import annotations

from dataclasses import replace

from heroctl_core.raft.datadir.checks import Receipt
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.recovery.facts import (
    ArchiveFacts,
    ProbedPeer,
    RestoreOptions,
    TargetFacts,
)
from heroctl_core.recovery.planning.plan import RestorePlan, make_plan
from heroctl_core.snapshot.manifest import ManifestHeader

NOW = 1_780_000_000_000
SHA = "ab" * 32
VOTERS = Configuration(
    {c * 32: MemberSpec(f"node-{c}", f"127.0.0.1:710{c}", voter=True) for c in "123"}
)
HEAD = ManifestHeader(
    cluster_name="prod",
    cluster_id="c1",
    lineage=((1, "first"),),
    epoch=4,
    revision=100,
    raft_index=120,
    raft_term=3,
    created_ms=NOW - 3_600_000,
    time_ms=NOW - 3_700_000,
    node="node-2",
)
ARCHIVE = ArchiveFacts("/b/snap.tar.gz", SHA, 4000, HEAD, encrypted=True, counts={"jobs": 2})
PRESENT = TargetFacts(
    node_name="node-1",
    member_id="1" * 32,
    cluster_name="prod",
    cluster_id="c1",
    lineage=((1, "first"),),
    members=VOTERS,
    fence=VOTERS,
    known_term=5,
    known_index=130,
    revision=117,
    epoch=6,
    time_ms=NOW - 1000,
)
PLAIN = RestoreOptions()
NEW_DISK = TargetFacts("node-1", "", "prod")
FAR = "c9" * 16
FOREIGN = replace(ARCHIVE, header=replace(HEAD, cluster_id=FAR, lineage=((3, "far"),)))
UP = ProbedPeer("127.0.0.1:7102", "node-2", "c1", has_quorum=False, lineage=((1, "first"),))
SERVING = replace(UP, has_quorum=True)


def plan(
    archive: ArchiveFacts = ARCHIVE,
    present: TargetFacts = PRESENT,
    peers: tuple[ProbedPeer, ...] = (),
    options: RestoreOptions = PLAIN,
) -> RestorePlan:
    return make_plan(archive, present, peers, options, restore_id="mine", now_ms=NOW)


def get_refusal(restore_plan: RestorePlan) -> str:
    assert len(restore_plan.refusals) == 1, restore_plan.refusals
    return f"{restore_plan.refusals[0].message} | {restore_plan.refusals[0].hint}"


RECEIPT: Receipt = {
    "archive_sha256": SHA,
    "generation": 2,
    "restore_id": "mine",
    "restored_at": "2026-05-28T20:26:40Z",
    "revision": 110,
    "revoke_tokens": False,
}
RESTORED = replace(PRESENT, lineage=((1, "first"), (2, "mine")), receipt=RECEIPT)
