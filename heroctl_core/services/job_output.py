"""Relay the output of a job from an agent to a reader, through raft/requests/output_buffers.py.

Only the request is replicated. A buffer's key names its job and its machine, so a permission on
one of them gives no access to the buffers of another.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, cast

from .. import limits
from ..base.codec import unpack
from ..base.kinds import KINDS
from ..base.text import from_base64
from ..errors import CommandRejected, Conflict, NoLeader, NotFound, OutcomeUnknown
from ..raft.interface import AdminOperation, Replicator
from ..responses.resources import OutputChunkJson, OutputEndingJson, OutputWindowJson
from ..state.commands import DeleteSetting
from ..values.jobs.output_request import OutputRequest
from .access_control.authorization import Actor
from .reads import LOCAL, StateReader
from .resources.settings import Settings
from .values import check_name, invalid_input
from .writes import CommandWriter

_TIMEOUT_S: Final = 12.0  # The engine times out every request to the leader after 10 s.
_MAX_POST_CHARACTERS: Final = limits.OUTPUT_CHUNK_BYTES * 3 // 2  # Base64 adds a third.


class OutputRelay:
    """One node's part in reading a job's output. All methods are idempotent and thread-safe."""

    def __init__(self, writer: CommandWriter, reader: StateReader, replicator: Replicator) -> None:
        self._writer = writer
        self._reader = reader
        self._replicator = replicator

    def poll(self, request: OutputRequest, offset: int, actor: Actor) -> OutputChunkJson:
        """Return the output from `offset` on, and ask the agent for it unless that was done."""
        actor.check("write", "job", request.job)
        if actor._is_read_denied("job", request.job):  # The output may show the job's `env`.
            raise actor.build_denial(f"read job {request.job}")
        key = _build_key(request)
        if min(offset, request.tail_bytes) < 0:
            raise invalid_input("offset and tail_bytes must not be negative")
        request = replace(request, session=self._find_session(request.machine))
        chunk: OutputChunkJson = self._ask_leader("poll", key, offset)
        if not self._is_stored(request):
            command = Settings.put_command(request.setting, request.to_json(), expect=0)
            with suppress(Conflict):
                self._writer.write(command, replace(actor, operator=True))
        return chunk

    def close(self, request: OutputRequest, actor: Actor) -> None:
        """Free the request's buffer, and let the agent stop."""
        actor.check("write", "job", request.job)
        self._ask_leader("close", _build_key(request))
        if self._is_stored(request):
            with suppress(NotFound):
                self._writer.write(
                    DeleteSetting(request.setting, None), replace(actor, operator=True)
                )

    def post(
        self,
        request: OutputRequest,
        offset: int,
        data: str,
        ending: OutputEndingJson | None,
        actor: Actor,
    ) -> OutputWindowJson:
        """Add an agent's chunk to the buffer, if it continues the buffer and fits into it."""
        actor.check("run", "node", request.machine)
        if len(data) + len(json.dumps(ending)) > _MAX_POST_CHARACTERS:
            raise invalid_input(f"a chunk has at most {limits.OUTPUT_CHUNK_BYTES} bytes")
        try:
            from_base64(data)
        except ValueError:
            raise invalid_input("data must be base64") from None
        window = self._ask_leader("post", _build_key(request), offset, data, ending)
        return cast("OutputWindowJson", window)

    def _is_stored(self, request: OutputRequest) -> bool:
        return self._reader.find(KINDS["setting"].table, request.setting, LOCAL) is not None

    def _find_session(self, machine: str) -> str:
        """Return the session of the machine's agent, or raise an error if it cannot answer."""
        row = self._reader.find(KINDS["node"].table, machine, "linearizable")
        if row is None:
            raise CommandRejected("not_found", f"machine {machine} is not enrolled")
        if row.get("state") != "ready" or "status" not in row:
            raise CommandRejected("conflict", f"machine {machine} is down, or its agent is stopped")
        if not isinstance(session := unpack(row["status"]).get("session"), str):
            message = f"machine {machine} has no agent that can send logs"
            raise CommandRejected("conflict", message)
        return session

    def _ask_leader(self, *request: object) -> Any:
        future = self._replicator.send_admin_request(AdminOperation.OUTPUT, json.dumps(request))
        try:
            return json.loads(cast("bytes", future.result(_TIMEOUT_S)))
        except (TimeoutError, OutcomeUnknown) as error:
            raise NoLeader("the leader did not respond") from error


def _build_key(request: OutputRequest) -> str:
    check_name("job", request.job)
    check_name("node", request.machine)
    if not re.fullmatch("[0-9a-f]{32}", request.id):
        raise invalid_input("id must be 32 hexadecimal digits")
    return json.dumps([request.job, request.machine, request.id])
