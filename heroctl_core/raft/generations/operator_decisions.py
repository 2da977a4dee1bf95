"""Operator commands that resolve a generation conflict: resume and yield.

These functions run on the engine thread. See rules 6 and 7 in docs/internals/generations.md.
"""

from __future__ import annotations

import logging
from typing import Final

from ...errors import RecoveryError
from ..network.handshake import Hello, Relation, extends_lineage
from . import markers, rules
from .actions import GenerationActions
from .messages import format_yield_commands

_OTHER_GENERATIONS: Final = (Relation.OLDER, Relation.NEWER, Relation.FORK, Relation.HOST)


def requery_conflicting_nodes(generations: GenerationActions, now_s: float) -> bool:
    """Query all nodes again if a conflicting node is known, and return whether one was.

    The operator may have stopped that node just now, and its last hello must not refuse the resume.
    """
    if rules.find_conflicting_node(generations.collect_rule_inputs(now_s)) is None:
        return False
    generations.neighbours.requery_conflicting_nodes(generations.get_peer_addresses())
    generations.host.disconnect_all()  # This redials every address immediately.
    return True


def is_conflict_check_complete(generations: GenerationActions, now_s: float) -> bool:
    """Check whether a conflicting node has reappeared or every query has finished."""
    has_rival = rules.find_conflicting_node(generations.collect_rule_inputs(now_s)) is not None
    return has_rival or not generations.neighbours.has_unanswered_queries


def resume_generation(
    generations: GenerationActions,
    now_s: float,
    *,
    others_destroyed: bool,
    is_handover: bool = False,
) -> None:
    """Reopen a node that a split-brain conflict suspended, so that it checks its peers again.

    With `others_destroyed`, also record permanently that the cluster from before the restore is
    gone. A node that could not replace its final sign grants locks again.

    `is_handover` means that the previous node announced its own shutdown, so no warning is logged.

    Raises:
        RecoveryError: A conflicting node is still running, or there is nothing to resume.
    """
    situation = generations.collect_rule_inputs(now_s)
    if generations.directory.header is None:
        raise RecoveryError(
            "this node has not joined a cluster yet",
            hint="start the other nodes, and it joins automatically; heroctl status shows which "
            "peers are reachable",
        )
    if rival := rules.find_conflicting_node(situation):
        number, restore_id = rival.lineage[-1]
        raise RecoveryError(
            f"node {rival.name} ({rival.address}) is still running: generation {number}, restore "
            f"{restore_id}",
            hint=f"to join it, run {format_yield_commands(restore_id)}; to keep this node's data, "
            "save a snapshot on that node, stop it and repeat this command",
        )
    contested = generations.contested is not None or generations.was_contested
    if others_destroyed and not generations.confirmed:
        directory = generations.directory
        if is_handover:
            markers.confirm_generation(directory, "the old node has shut down", logging.INFO)
        else:
            markers.confirm_generation(directory, "the other nodes were declared destroyed")
        directory.clear_marker("contested")
    elif generations.has_final_sign:
        generations.clear_final_sign(now_s)
    elif not contested:
        node = generations.host.node
        if node is None or not node.has_quorum():
            hint = "this node has no quorum; heroctl status shows what to do"
        elif generations.confirmed:
            hint = "its generation is confirmed, so this step is done; check it with heroctl status"
        else:
            hint = (
                "its restore is not confirmed yet; if the old machines are permanently destroyed, "
                "run: heroctl cluster resume --others-destroyed"
            )
        raise RecoveryError(
            "this node is not contested (no split-brain conflict): there is nothing to resume",
            hint=hint,
        )
    if contested:
        generations.host.reopen()
    else:
        generations.host.disconnect_all()  # The next handshake informs the peers.


def yield_to_generation(generations: GenerationActions, now_s: float, name: str) -> str:
    """Quarantine this generation and join the one identified by `name`.

    `name` is a node name, address or restore id. Returns a summary for the operator.

    Raises:
        RecoveryError: This generation is confirmed and serving, and the other is not confirmed.
    """
    peer = _find_generation_by_name(generations, now_s, name)
    node = generations.host.node
    number, restore_id = peer.lineage[-1]
    if node is None:
        # An old member id that was counted toward one restore must not be counted toward another.
        marker = {"generation": number, "restore_id": restore_id, "member_id": ""}
        generations.directory.write_marker("left", marker)
        return f"this node is empty: it will join generation {number} of node {peer.name}"
    own_lineage = generations.build_hello().lineage
    if generations.confirmed and not peer.confirmed and node.may_vote and node.has_quorum():
        _, own_restore_id = own_lineage[-1]
        raise RecoveryError(
            "this node serves a confirmed generation with a quorum, so it cannot yield",
            hint=f"to give up the other generation instead, run on {peer.name}: "
            f"{format_yield_commands(own_restore_id)}",
        )
    return generations.leave_generation(
        node, peer, yielded=not extends_lineage(peer.lineage, own_lineage)
    )


def _find_generation_by_name(generations: GenerationActions, now_s: float, name: str) -> Hello:
    """Return a hello from the one other generation that matches `name`.

    `name` is a node name, address or restore id.
    """
    seen = generations.neighbours.list_observations(now_s)
    others = [
        m.hello for m in seen if m.relation in _OTHER_GENERATIONS and m.age_s <= rules.HELLO_VALID_S
    ]
    matches = [h for h in others if name in (h.name, h.address, _get_restore_id(h))]
    if len({h.lineage for h in matches}) == 1:
        return matches[0]
    known = sorted({f"{_get_restore_id(h)} (node {h.name})" for h in others})
    if known:
        hint = f"the restore ids are {', '.join(known)}: run {format_yield_commands('ID')}"
    else:
        hint = "start that node first"
    raise RecoveryError(
        f"{len(matches) or 'no'} reachable nodes of another generation match {name!r}", hint=hint
    )


def _get_restore_id(hello: Hello) -> str:
    _, restore_id = hello.lineage[-1]
    return restore_id
