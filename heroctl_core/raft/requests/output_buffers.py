"""The leader's buffers for the output of jobs, on its way from an agent to a reader.

They exist only in memory. Offsets count the bytes of one request, and the agent keeps all that the
reader has not confirmed, so a new leader continues with an empty buffer at the reader's offset.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from typing import Any

from ... import limits
from ...base.deferred import dataclass
from ...errors import HeroctlError, Overloaded


@dataclass(slots=True)
class _Buffer:
    start: int
    polled_s: float
    posted_s: float
    data: bytes = b""
    ending: object = None  # The agent sets this with its last chunk.

    @property
    def end(self) -> int:
        return self.start + len(self.data)


class OutputBuffers:
    """The buffers by key. Use only from the engine thread."""

    def __init__(self) -> None:
        self._buffers: dict[str, _Buffer] = {}

    def drop_expired(self, now_s: float) -> None:
        """Drop the buffers whose readers have stopped polling."""
        for key, buffer in list(self._buffers.items()):
            if now_s - buffer.polled_s >= limits.OUTPUT_EXPIRY_S:
                del self._buffers[key]

    def handle_request(self, request: str, now_s: float) -> bytes | HeroctlError:
        """Execute a JSON request of services/job_output.py, and return the JSON response."""
        try:
            match json.loads(request):
                case ["poll", str(key), int(offset)]:
                    return json.dumps(self._poll(key, offset, now_s)).encode()
                case ["post", str(key), int(offset), str(data), ending]:
                    response = self._post(key, offset, b64decode(data), ending, now_s)
                    return json.dumps(response).encode()
                case ["close", str(key)]:
                    self._buffers.pop(key, None)
                    return b"{}"
        except Overloaded as error:
            return error
        except ValueError:
            pass
        return HeroctlError("the request for a job's output is malformed")

    def _poll(self, key: str, offset: int, now_s: float) -> dict[str, Any]:
        buffer = self._buffers.get(key)
        limit = limits.OUTPUT_REQUESTS
        if buffer is None and len(self._buffers) >= limit:
            raise Overloaded(f"too many logs are being read (the limit is {limit} replicas)")
        if buffer is None or not buffer.start <= offset <= buffer.end:
            buffer = self._buffers[key] = _Buffer(offset, now_s, now_s)
        buffer.data = buffer.data[offset - buffer.start :]
        buffer.start = offset
        buffer.polled_s = now_s
        chunk = buffer.data[: limits.OUTPUT_CHUNK_BYTES]
        return {
            "data": b64encode(chunk).decode(),
            "ending": buffer.ending if chunk == buffer.data else None,
            "silent_s": now_s - buffer.posted_s,
        }

    def _post(
        self, key: str, offset: int, data: bytes, ending: object, now_s: float
    ) -> dict[str, Any]:
        if (buffer := self._buffers.get(key)) is None:
            return {"is_open": False, "start": 0, "end": 0}
        buffer.posted_s = now_s
        if offset == buffer.end and len(buffer.data) + len(data) <= limits.OUTPUT_BYTES:
            buffer.data = buffer.data + data
            buffer.ending = ending
        return {"is_open": True, "start": buffer.start, "end": buffer.end}
