"""Writes to etcd through its gRPC API, with grpcio (dependency group `bench`).

The one message that is needed is encoded by hand, and responses are not decoded. This costs less
than a generated client, so it does not understate etcd.
"""

from __future__ import annotations

import importlib.util
from typing import Any, Final

MISSING: Final = "etcd's gRPC API was skipped: grpcio is not installed (pip install --group bench)"
PUT_METHOD: Final = "/etcdserverpb.KV/Put"


def is_installed() -> bool:
    """Return whether grpcio can be imported."""
    return importlib.util.find_spec("grpc") is not None


def open_channel(address: str, *, is_async: bool = False) -> Any:
    """Open a channel, which any number of threads or tasks can share. Use it in a `with` block."""
    import grpc

    connect = grpc.aio.insecure_channel if is_async else grpc.insecure_channel
    return connect(address, options=[("grpc.enable_http_proxy", 0)])


def encode_put(key: str, value: bytes) -> bytes:
    """Encode a PutRequest, whose first two fields are the key and the value."""
    return _encode_field(1, key.encode()) + _encode_field(2, value)


def _encode_field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    head, size = bytearray([number << 3 | 2]), len(data)
    while size > 0x7F:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([*head, size]) + data
