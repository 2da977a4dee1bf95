"""Builders for hellos and rule inputs in tests of the generation rules."""

from __future__ import annotations

import math
from dataclasses import replace

from heroctl_core.raft.generations.rules import PeerObservation, RuleInputs
from heroctl_core.raft.members.membership import EMPTY, Configuration, MemberSpec
from heroctl_core.raft.network.handshake import Hello, Relation, classify_peer

CLUSTER = "c" * 32

G1 = ((1, "first"),)

G2 = (*G1, (2, "second"))

G2_TWIN = (*G1, (2, "twin"))

G3 = (*G2, (3, "third"))


def hello(member_id: str, lineage: tuple[tuple[int, str], ...] = (), **fields: object) -> Hello:
    """Return the hello of a node with `lineage`, which is empty for an empty data directory."""
    said = Hello(
        cluster_name="prod",
        cluster_id=CLUSTER if lineage else "",
        lineage=lineage,
        member_id=member_id,
        boot_nonce=f"boot of {member_id}",
        name=f"node-{member_id}",
        address=f"{member_id}:7101",
        key_id="key",
        expect=3,
    )
    return replace(said, **fields)  # type: ignore[arg-type]


def situation(mine: Hello, *others: Hello, age_s: float = 0.0, **fields: object) -> RuleInputs:
    """Return the rule inputs of `mine` after handshakes with `others`."""
    met = [PeerObservation(h, classify_peer(mine, h).relation, age_s) for h in others]
    seen = RuleInputs(
        local=mine,
        observations=tuple(each for each in met if each.relation is not Relation.REFUSED),
        has_unanswered_queries=False,
        since_queried_s=60.0,
        voting=bool(mine.lineage),
        suspended=mine.suspended,
        since_quorum_s=math.inf,
        configuration=voters("a", "b", "c") if mine.lineage else EMPTY,
    )
    return replace(seen, **fields)  # type: ignore[arg-type]


def voters(*members: str) -> Configuration:
    return Configuration({m: MemberSpec(f"node-{m}", f"{m}:7101", voter=True) for m in members})


OLD = hello("a", G1)
OLD_SERVING = replace(OLD, has_quorum=True)
NEWER = hello("z", G2)
