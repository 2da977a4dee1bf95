"""The catalog of machines that run jobs. These nodes are unrelated to Raft members.

Each machine's agent sends heartbeats. The leader keeps their times in memory, and only changes of
state are written to the log. services/maintenance.py marks silent machines as lost.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from ...base.formatting import describe_type
from ...base.quoting import as_text, quote
from ...base.threads.deadlines import limit_wait
from ...errors import CommandRejected, NoLeader, OutcomeUnknown
from ...raft.interface import NodeHeartbeats, Replicator
from ...state.commands import Command, DeleteNode, PutNode, PutNodeState, PutNodeStatus
from ...values.rows import Node, Written
from ..access_control.authorization import OPERATOR, Actor, check_permission
from ..job_output import OutputRelay
from ..reads import Consistency, Fields, StateReader
from ..values import (
    check_name,
    check_new_name,
    check_unambiguous,
    decode_stored_field,
    encode_json_map,
    invalid_input,
    validate_expected_revision,
    validate_labels,
)
from ..writes import CommandWriter, document_write
from .base import Resource

_TIMEOUT_S: Final = 12.0  # The engine times out every request to the leader after 10 s.


class Nodes(Resource[Node], kind="node"):
    """The machines in the catalog, and their heartbeats. Thread-safe.

    `get` and `list` ask the leader for the latest heartbeats, which can take another 12 s.
    """

    _deletion = DeleteNode
    _value = Node

    def __init__(self, writer: CommandWriter, reader: StateReader, replicator: Replicator) -> None:
        super().__init__(writer, reader)
        self._replicator = replicator
        self._output = OutputRelay(writer, reader, replicator)

    @staticmethod
    def put_command(
        name: str,
        *,
        address: str,
        labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int | float] | None = None,
        expect: int | None = None,
    ) -> Command:
        """Build the command that writes a machine, for `submit` or `transaction`.

        Args:
            name: The name of the machine.
            address: The network address of the machine.
            labels: Labels for selecting the machine in lists.
            resources: The amount of each resource that the machine offers, by name.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_new_name("node", name)
        validate_expected_revision(expect)
        check_unambiguous(f"node {name}: address", address)
        labels = validate_labels(f"node {name}", labels)
        if not isinstance(resources, Mapping | None):
            raise invalid_input(
                f"resources of node {name} is {describe_type(resources)}, not a map"
            )
        return PutNode(name, address, labels, dict(resources or {}), expect)

    @document_write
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
        """Register a machine, or replace its address, labels and resources.

        Args:
            name: The name of the machine.
            address: The network address of the machine.
            labels: Labels for selecting the machine in lists.
            resources: The amount of each resource that the machine offers, by name.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "write", "node", as_text(name))
        command = self.put_command(
            name, address=address, labels=labels, resources=resources, expect=expect
        )
        return self._write(command, actor, request_id)

    @staticmethod
    def status_command(name: str, status: Mapping[str, Any]) -> Command:
        """Build the command that writes a machine's status, for use with `submit`.

        Args:
            name: The name of the machine.
            status: Any mapping that JSON can represent.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_name("node", name)
        encoded = encode_json_map(f"status of node {name}", status)
        return PutNodeStatus(name, encoded)._mark_checked(encoded)

    @document_write
    def put_status(
        self,
        name: str,
        status: Mapping[str, Any],
        *,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Replace the observed status of a machine. This needs the permission `run` on it.

        The machine's own revision does not change, and the write is not audited.

        Args:
            name: The name of the machine.
            status: Any mapping that JSON can represent.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "run", "node", as_text(name))
        return self._write(self.status_command(name, status), actor, request_id)

    def _build_value(self, name: str, fields: Fields) -> Node:
        if "status" in fields:
            decode_stored_field(fields, "status", is_map=True)
        return super()._build_value(name, fields)

    def heartbeat(self, name: str, *, ttl_s: int | None = None, actor: Actor = OPERATOR) -> None:
        """Report that a machine is alive. Its agent calls this about every ten seconds.

        Any node accepts the call, and waits at most 12 s for the leader.

        Args:
            name: The name of the machine.
            ttl_s: Delete the machine from the catalog once it has been lost for this many
                seconds.
            actor: The caller whose permissions are checked.

        Raises:
            NotFound: The machine has not been registered with `put`.
            NotApplied: No leader received the heartbeat. The next one makes up for it.
        """
        actor = self._writer.confirm_actor(actor)
        self._authorize_and_validate_write("status", name, None, actor)
        if ttl_s is not None and (type(ttl_s) is not int or ttl_s < 1):
            raise invalid_input(f"ttl_s is {quote(ttl_s)}, not a positive integer")
        row = self._reader.find(self._table, name, "linearizable")
        if row is None:
            raise CommandRejected(
                "not_found",
                f"node {name} does not exist",
                hint="register it first: heroctl node put -f FILE",
            )
        previous_state = row.get("state")
        if (previous_state, row.get("ttl_s")) != ("ready", ttl_s):
            # Write the state first: once it is in the log, every voter is known to support
            # heartbeats.
            self._write(PutNodeState(name, "ready", previous_state, ttl_s), actor, None)
        exchange_heartbeats(self._replicator, name)

    def _add_unstored_fields(self, nodes: list[Node], consistency: Consistency) -> list[Node]:
        """Add each machine's last heartbeat time from the leader, unless the read is stale."""
        if consistency == "stale" or not any(node.state for node in nodes):
            return nodes
        ages = self._ages()
        now_ms = self._replicator.time_ms()
        return [
            replace(node, seen_ms=now_ms - round(ages[node.name] * 1000))
            if node.name in ages
            else node
            for node in nodes
        ]

    def _ages(self) -> Mapping[str, float]:
        """Ask the leader for the seconds since each machine's last heartbeat. For internal use."""
        return exchange_heartbeats(self._replicator).ages


def exchange_heartbeats(replicator: Replicator, node: str = "") -> NodeHeartbeats:
    """Send a heartbeat for the machine `node`, if given, to the leader.

    Returns:
        The leader's response, with the seconds since each machine's last heartbeat.

    Raises:
        NotApplied: No leader responded.
    """
    timeout_s = limit_wait(_TIMEOUT_S)
    try:
        return replicator.heartbeat(node).result(timeout_s)
    except TimeoutError as error:
        raise NoLeader(f"the leader did not respond within {timeout_s:g} s") from error
    except OutcomeUnknown as error:  # A heartbeat is safe to repeat, whatever its outcome was.
        raise NoLeader(error.message) from error
