"""Catalogued nodes: machines that carry jobs. Raft's members are another thing (status).

The agent of a machine sends heartbeats. When one was last heard is in the leader's memory; only a
change of state is written. Who marks silent ones lost is in catalogue/maintenance.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from ...base.formatting import type_of
from ...base.quoting import as_text, quote
from ...errors import CommandRejected, NoLeader, OutcomeUnknown
from ...raft.interface import Heard, Replicator
from ...state.commands import Command, DeleteNode, PutNode, PutNodeState
from ...values.rows import Node as Node
from ...values.rows import Written
from ..access_control.authorization import OPERATOR, Actor, check_right
from ..reads import Consistency, Reader
from ..values import check_expect, check_new_name, check_typed, invalid, labels_of
from ..writes import Writer, writing
from .base import Resource

_WAIT_S: Final = 12.0  # the engine ends every question to the leader after 10 s


class Nodes(Resource[Node]):
    """Puts, gets, lists and deletes catalogued nodes, and hears them. Any thread.

    When a node was last heard is asked of the leader, for which `get` and `list` may wait another
    12 s."""

    noun = right = "node"
    table, deletion, value = "nodes", DeleteNode, Node
    collection = "nodes"

    def __init__(self, writer: Writer, reader: Reader, replicator: Replicator) -> None:
        super().__init__(writer, reader)
        self._replicator = replicator

    @staticmethod
    def put_command(
        name: str,
        *,
        address: str,
        labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int | float] | None = None,
        expect: int | None = None,
    ) -> Command:
        """The validated command, for submit and transactions."""
        check_new_name("node", name)
        check_expect(expect)
        check_typed(f"node {name}: address", address)
        labels = labels_of(f"node {name}", labels)
        if not isinstance(resources, Mapping | None):
            raise invalid(f"resources of node {name} is {type_of(resources)}, not a map")
        return PutNode(name, address, labels, dict(resources or {}), expect)

    @writing
    def put(
        self,
        name: str,
        *,
        address: str,
        labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int | float] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Writes a node: its address, labels and resources, in place of what was there."""
        check_right(actor, "write", "node", as_text(name))
        command = self.put_command(
            name, address=address, labels=labels, resources=resources, expect=expect
        )
        return self._write(command, actor, request_id)

    def heartbeat(self, name: str, *, ttl_s: int | None = None, actor: Actor = OPERATOR) -> None:
        """Tells the cluster, through any node, that a machine lives; its agent calls this every ten
        seconds or so. With `ttl_s` the machine is dropped from the catalogue when it was lost for
        so long. Waits at most 12 s for the leader. Raises CommandRejected not_found for one that
        has to be put first, and NotApplied when no leader heard it: the next heartbeat tells."""
        self._check("status", name, None, actor)
        if ttl_s is not None and (type(ttl_s) is not int or ttl_s < 1):
            raise invalid(f"ttl_s is {quote(ttl_s)}, not a number from 1")
        row = self._reader.find(self.table, name, "linearizable")
        if row is None:
            raise CommandRejected(
                "not_found",
                f"node {name} does not exist",
                hint="register it first: heroctl node put -f FILE",
            )
        was = row.get("state")
        if (was, row.get("ttl_s")) != ("ready", ttl_s):
            # First: when this is in the log every voter knows what a heartbeat is.
            self._write(PutNodeState(name, "ready", was, ttl_s), actor, None)
        ask_leader(self._replicator, name)

    def _completed(self, nodes: list[Node], consistency: Consistency) -> list[Node]:
        """The nodes with their last heartbeats, when the leader can be asked and there are any."""
        if consistency == "stale" or not any(node.state for node in nodes):
            return nodes
        ages, now_ms = self.ages(), self._replicator.time_ms()
        return [
            replace(node, seen_ms=now_ms - round(ages[node.name] * 1000))
            if node.name in ages
            else node
            for node in nodes
        ]

    def ages(self) -> Mapping[str, float]:
        """Seconds since the leader heard each node; for the cluster's own work."""
        return ask_leader(self._replicator).ages


def ask_leader(replicator: Replicator, node: str = "") -> Heard:
    """What the leader heard of the nodes; with a name it hears that one. NotApplied when nobody
    answers."""
    try:
        return replicator.heartbeat(node).result(_WAIT_S)
    except TimeoutError as error:
        raise NoLeader(f"no answer of the leader within {_WAIT_S:g} s") from error
    except OutcomeUnknown as error:  # to ask again does no harm, whatever became of it
        raise NoLeader(error.message) from error
