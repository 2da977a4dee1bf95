"""Requests to etcd through its gRPC API, with grpcio (dependency group `bench`).

The few messages that are needed are encoded by hand, and responses are not decoded. This costs less
than a generated client, so it does not understate etcd.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Iterable
from typing import Any, Final

MISSING: Final = "etcd's gRPC API was skipped: grpcio is not installed (pip install --group bench)"
PUT_METHOD: Final = "/etcdserverpb.KV/Put"
TRANSACTION_METHOD: Final = "/etcdserverpb.KV/Txn"
RANGE_METHOD: Final = "/etcdserverpb.KV/Range"
WATCH_METHOD: Final = "/etcdserverpb.Watch/Watch"
LOCK_METHOD: Final = "/v3lockpb.Lock/Lock"
UNLOCK_METHOD: Final = "/v3lockpb.Lock/Unlock"


def is_installed() -> bool:
    """Return whether grpcio can be imported."""
    return importlib.util.find_spec("grpc") is not None


def open_channel(address: str, *, is_async: bool = False) -> Any:
    """Open a channel, which any number of threads or tasks can share. Use it in a `with` block."""
    import grpc

    connect = grpc.aio.insecure_channel if is_async else grpc.insecure_channel
    # Without the second option, all channels of a process would share one connection.
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    return connect(address, options=[*options, ("grpc.max_receive_message_length", -1)])


def encode_put(key: str, value: bytes) -> bytes:
    """Encode a PutRequest, whose first two fields are the key and the value."""
    return _encode_field(1, key.encode()) + _encode_field(2, value)


def encode_transaction(rows: Iterable[tuple[str, bytes]]) -> bytes:
    """Encode a TxnRequest. Its second field lists operations, whose second field is a put."""
    return b"".join(_encode_field(2, _encode_field(2, encode_put(*row))) for row in rows)


def encode_range(key: str, *, is_stale: bool) -> bytes:
    """Encode a RangeRequest for one key. Its seventh field is `serializable`."""
    return _encode_field(1, key.encode()) + bytes([7 << 3, is_stale])


def encode_prefix(prefix: str) -> bytes:
    """Encode a RangeRequest or a DeleteRangeRequest for the keys that start with `prefix`."""
    return _encode_field(1, prefix.encode()) + _encode_field(2, prefix.encode() + b"\xff")


def encode_watch(key: str) -> bytes:
    """Encode a WatchRequest that creates a watch of one key."""
    return _encode_field(1, _encode_field(1, key.encode()))


def encode_lock(name: str, lease: int) -> bytes:
    """Encode a LockRequest."""
    return _encode_field(1, name.encode()) + bytes([2 << 3]) + _encode_varint(lease)


def encode_unlock(name: str, lease: int) -> bytes:
    """Encode an UnlockRequest with the key that etcd derives from a lock and its lease."""
    return _encode_field(1, f"{name}/{lease:x}".encode())


def _encode_field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    return bytes([number << 3 | 2]) + _encode_varint(len(data)) + data


def _encode_varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])
