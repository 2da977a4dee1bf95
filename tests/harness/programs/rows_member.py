"""A member with an extension, for release 0.12.0 and this code. The arguments are NUMBER PEERS."""

import logging
import signal
import sys
from typing import Any

from heroctl_core import ControlPlane, Extension


def apply(_rows: Any, payload: bytes, stamp: Any) -> dict[str, bytes | None]:
    action, key = payload.decode().split()
    if action == "raise":
        raise LookupError(key)
    if action == "large":
        return {f"{key}/{number}": bytes(100_000) for number in range(3)}
    if action == "revision":
        return {key: b"%d" % stamp.revision}
    return {key: None if action == "delete" else b"row"}


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    number = int(sys.argv[1])
    peers = sys.argv[2].split(",")
    with ControlPlane.open(
        data_dir=str(number),
        key_file="cluster.key",
        listen=peers[number],
        peers=peers,
        socket=True,
        extensions=[Extension("tenants", apply)],
    ) as cp:
        cp.wait()
