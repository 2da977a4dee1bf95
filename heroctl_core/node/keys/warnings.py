"""Describe an unfinished key change, and the keys that only other members have."""

from __future__ import annotations

from collections.abc import Sequence

from ...crypto.key_state import KeyStage
from ...crypto.keys import list_key_ids
from ...raft.interface import PeerKeys
from .loading import NodeKeys


def describe_newer_key(keys: NodeKeys, peers: Sequence[PeerKeys]) -> str | None:
    """Name a member that has installed a kit of which this node knows nothing."""
    known = {"", keys.state.backup, *keys.state.retired, *list_key_ids(keys.all_keys)}
    for peer in peers:
        if peer.newest_id not in known:
            return f"member {peer.name} has the new key {peer.newest_id}, which this node lacks"
    return None


def list_key_warnings(keys: NodeKeys, peers: Sequence[PeerKeys]) -> list[str]:
    """Return the warnings for the status of a node, each with the command that ends it."""
    if newer := describe_newer_key(keys, peers):
        return [f"{newer}: heroctl key install KIT"]
    state = keys.state
    newest = keys.chain[0]
    for peer in peers:
        if peer.newest_id == newest and peer.count > len(keys.all_keys):
            problem = f"this node lacks earlier keys that member {peer.name} has, for older backups"
            return [f"{problem}; install the whole kit: heroctl key install KIT"]
    stage = state.get_stage(newest)
    if stage is KeyStage.DONE or (stage is KeyStage.INSTALLED and state.backup == newest):
        return []
    return [
        f"the change to key {newest} is unfinished ({stage.describe()}): heroctl key finish KIT"
    ]
