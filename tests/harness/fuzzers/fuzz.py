"""Fuzz the Raft port at length.

Usage: python -m tests.harness.fuzzers.fuzz --connections 20000

The first phase sends garbage instead of a TLS handshake to one of three real nodes while they serve
writes. The second phase feeds corrupted handshakes and frames to the code in this process. The exit
code is 1, with the reason, if a node crashed, lost data, changed its state, or leaked memory or
file descriptors.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import random
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any, Final

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.errors import HeroctlError

from . import fuzz_parsers
from .hostile_connections import ConnectionFuzzer, count_descriptors, read_resident_bytes
from .hostile_inputs import PeerInputFuzzer

_MEMORY_BYTES: Final = 16 << 20  # The allowed memory growth, regardless of the length of a run.
_EXTRA_DESCRIPTORS_MAX: Final = 8
_PROTECTED_KEYS: Final = ("cluster_id", "generation", "restore_id", "fencing")


class BackgroundWriter:
    """A background thread that writes to a cluster continuously until it is closed."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.slowest_s = 0.0
        self.written = 0
        self.failed = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def close(self) -> None:
        """Stop writing and wait for the last write."""
        self._stopped.set()
        self._thread.join()

    def _run(self) -> None:
        clients = [node.client() for node in self._cluster.nodes.values()]
        while not self._stopped.is_set():
            began_s = time.monotonic()
            spec = {"image": "shop/web:1", "replicas": self.written % 9 + 1}
            try:
                clients[self.written % len(clients)].request(
                    "PUT", "/v1/jobs/web", body={"spec": spec}
                )
                self.written += 1
            except HeroctlError:
                self.failed += 1
            self.slowest_s = max(self.slowest_s, time.monotonic() - began_s)


def fuzz_raft_port(cluster: LocalCluster, name: str, count: int, seed: int) -> dict[str, Any]:
    """Make `count` malformed connections to a node and return statistics.

    Raise AssertionError if they harmed the node.
    """
    node = cluster.nodes[name]
    assert node.process is not None
    pid = node.process.pid
    fuzzer = ConnectionFuzzer(node.raft, random.Random(seed))
    before = _fetch_protected_state(cluster, name)
    files = count_descriptors(pid)
    writes = BackgroundWriter(cluster)
    began_s = time.monotonic()
    try:
        while fuzzer.count < count // 2:
            fuzzer.connect_once()
    finally:
        writes.close()
    memory = read_resident_bytes(
        pid
    )  # From here on, only the fuzzed connections can use more memory.
    while fuzzer.count < count:
        fuzzer.connect_once()
    fuzzer.close_all()
    took_s = time.monotonic() - began_s
    cluster.wait(
        lambda: count_descriptors(pid) <= files + _EXTRA_DESCRIPTORS_MAX, "descriptors are released"
    )
    gained = read_resident_bytes(pid) - memory
    after = _fetch_protected_state(cluster, name)
    assert before == after, f"the state changed: {before} became {after}"
    assert writes.written > 0, "the cluster did not serve"
    assert gained < _MEMORY_BYTES, f"the node kept {gained} bytes"
    return {
        "connections": fuzzer.count,
        "per_s": round(fuzzer.count / took_s),
        "cut_off": cluster.status(name)["peers_cut_off"],
        "memory_gained_bytes": gained,
        "writes_meanwhile": writes.written,
        "writes_failed": writes.failed,
        "slowest_write_ms": round(writes.slowest_s * 1000),
    }


def fuzz_in_process(count: int, seed: int) -> dict[str, Any]:
    """Feed `count` corrupted inputs to in-process code and return statistics.

    Any unexpected exception propagates.
    """
    fuzzer = PeerInputFuzzer(random.Random(seed))
    for _ in range(count // 10):
        fuzzer.send_input()
    gc.collect()
    memory = read_resident_bytes(os.getpid())
    began_s = time.monotonic()
    for _ in range(count - count // 10):
        fuzzer.send_input()
    took_s = time.monotonic() - began_s
    gc.collect()
    gained = read_resident_bytes(os.getpid()) - memory
    assert gained < _MEMORY_BYTES, f"{gained} bytes were kept"
    return {
        "inputs": count,
        "per_s": round(count * 0.9 / took_s),
        "memory_gained_bytes": gained,
        "outcomes": dict(sorted(fuzzer.outcomes.items())),
    }


def main() -> int:
    """Run the selected fuzzers and print their statistics."""
    parser = argparse.ArgumentParser(
        prog="scripts/fuzz", description="Fuzz the Raft port, or the request parsers."
    )
    parser.add_argument("--parsers", action="store_true", help="fuzz the request parsers instead")
    parser.add_argument("--seconds", type=float, default=60, help="duration of --parsers")
    parser.add_argument("--connections", type=int, default=20_000, help="to the Raft port (20000)")
    parser.add_argument("--inputs", type=int, default=1_000_000, help="to its parsers (1000000)")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(2**32))
    options = parser.parse_args()
    print(f"seed {options.seed}", file=sys.stderr)
    if options.parsers:
        print(json.dumps(fuzz_parsers.run_for(options.seconds, options.seed)))
        return 0
    try:
        with (
            tempfile.TemporaryDirectory(prefix="heroctl-fuzz-") as directory,
            LocalCluster(Path(directory) / "cluster", name="fuzz", tls=True) as cluster,
        ):
            cluster.start()
            cluster.wait_ready()
            port = fuzz_raft_port(cluster, "node-1", options.connections, options.seed)
            print(json.dumps(port), flush=True)
            assert not port["writes_failed"], "writes failed"
        print(json.dumps(fuzz_in_process(options.inputs, options.seed)))
    except AssertionError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    return 0


def _fetch_protected_state(cluster: LocalCluster, name: str) -> dict[str, Any]:
    """Return the status fields that unauthenticated clients must not be able to change.

    The revision is excluded because the background writes change it.
    """
    status = cluster.status(name)
    members = [(m["name"], m["member_id"], m["address"], m["role"]) for m in status["members"]]
    return {**{key: status[key] for key in _PROTECTED_KEYS}, "members": members}


if __name__ == "__main__":
    sys.exit(main())
