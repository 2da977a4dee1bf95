"""The leader's buffers for the output of jobs."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from typing import Any

from heroctl_core import limits
from heroctl_core.errors import HeroctlError, Overloaded
from heroctl_core.raft.requests.admin_requests import decode_response, encode_response
from heroctl_core.raft.requests.output_buffers import OutputBuffers


def send(buffers: OutputBuffers, *request: object, now_s: float = 0) -> Any:
    response = decode_response(encode_response(buffers.handle_request(json.dumps(request), now_s)))
    return json.loads(response) if isinstance(response, bytes) else response


def post(buffers: OutputBuffers, offset: int, data: bytes, ending: object = None) -> Any:
    return send(buffers, "post", "key", offset, b64encode(data).decode(), ending)


def test_repeated_requests_neither_lose_nor_duplicate_output() -> None:
    buffers = OutputBuffers()
    assert not post(buffers, 0, b"unasked")["is_open"]
    send(buffers, "poll", "key", 0)
    for offset, data in ((0, b"ab"), (0, b"ab"), (9, b"gap"), (2, b"cd")):
        post(buffers, offset, data)
    polls = [send(buffers, "poll", "key", offset) for offset in (0, 0, 3)]
    assert [b64decode(poll["data"]) for poll in polls] == [b"abcd", b"abcd", b"d"]
    assert post(buffers, 4, b"") == {"is_open": True, "start": 3, "end": 4}


def test_buffer_is_bounded_and_its_ending_comes_with_the_last_chunk() -> None:
    buffers = OutputBuffers()
    size = limits.OUTPUT_CHUNK_BYTES
    send(buffers, "poll", "key", 0)
    for offset in range(0, limits.OUTPUT_BYTES, size):
        post(buffers, offset, bytes(size))
    assert post(buffers, limits.OUTPUT_BYTES, b"x", {})["end"] == limits.OUTPUT_BYTES
    send(buffers, "poll", "key", size)
    post(buffers, limits.OUTPUT_BYTES, b"x", {})
    assert send(buffers, "poll", "key", size)["ending"] is None
    assert send(buffers, "poll", "key", limits.OUTPUT_BYTES)["ending"] == {}


def test_closed_and_expired_requests_free_their_places() -> None:
    buffers = OutputBuffers()
    for number in range(limits.OUTPUT_REQUESTS):
        send(buffers, "poll", str(number), 0)
    assert isinstance(send(buffers, "poll", "key", 0), Overloaded)
    send(buffers, "close", "0")
    assert send(buffers, "poll", "key", 0, now_s=1)["silent_s"] == 0
    buffers.drop_expired(limits.OUTPUT_EXPIRY_S)
    assert send(buffers, "poll", "key", 0, now_s=31)["silent_s"] == 30
    assert not send(buffers, "post", "1", 0, "", None)["is_open"]
    assert isinstance(send(buffers, "post", "key", 0, "a", None), HeroctlError)
