"""Time the writes of a sole node with `recover`, and plain PUTs to the same bucket."""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from statistics import mean, median
from typing import Any, Final

import boto3
from botocore.config import Config

from benchmarks.helpers.report import percentile
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import make_value
from heroctl_core import ControlPlane
from tests.harness.servers.s3_server import S3Server

THREADS: Final = 32
_WRITES: Final = scale(500, small=5)
_PUTS: Final = scale(150, small=3)
_CONCURRENT_S: Final = scale(10.0, small=0.3)
_WARM_UP_CALLS: Final = 3
_PUT_BYTES: Final = 1000  # About as many as the change segment of one write has.


def measure_writes(server: S3Server, arguments: Mapping[str, Any]) -> dict[str, float]:
    """Return the figures. The PUTs precede and follow the node, whose work would slow them down."""
    put = _prepare_put(server)
    puts_s = _time_calls(put, _PUTS)
    with ControlPlane.open(**arguments) as cp:
        writes_s = _time_calls(lambda: cp.settings.put("single", make_value()), _WRITES)
        per_s = _measure_concurrent_writes(cp)
    puts_s += _time_calls(put, _PUTS)
    return {
        "put_ms": median(puts_s) * 1000,
        "write_ms": median(writes_s) * 1000,
        "write_ratio": median(writes_s) / median(puts_s),
        "write_mean_ratio": mean(writes_s) / mean(puts_s),
        "write_p99_ms": percentile(writes_s, 0.99) * 1000,
        "concurrent_per_s": per_s,
        "concurrent_per_put": per_s * median(puts_s),
    }


def _prepare_put(server: S3Server) -> Callable[[], object]:
    client = boto3.client(
        "s3",
        endpoint_url=server.endpoint_url,
        region_name="us-east-1",
        verify=str(server.ca_file),
        aws_access_key_id=server.access_key_id,
        aws_secret_access_key=server.secret_access_key,
        # A trailing checksum needs a chunked request, which the proxy does not forward.
        config=Config(request_checksum_calculation="when_required"),
    )
    keys = (f"plain/{number}" for number in itertools.count())
    body = os.urandom(_PUT_BYTES)
    return lambda: client.put_object(Bucket=server.bucket, Key=next(keys), Body=body)


def _time_calls(call: Callable[[], object], count: int) -> list[float]:
    durations_s = []
    for _ in range(_WARM_UP_CALLS + count):
        began_s = time.perf_counter()
        call()
        durations_s.append(time.perf_counter() - began_s)
    return durations_s[_WARM_UP_CALLS:]


def _measure_concurrent_writes(cp: ControlPlane) -> float:
    """Return the acknowledged writes per second."""
    began_s = time.perf_counter()

    def write(thread: int) -> int:
        count = 0
        while time.perf_counter() - began_s < _CONCURRENT_S:
            cp.settings.put(f"thread/{thread}", make_value())
            count += 1
        return count

    with ThreadPoolExecutor(THREADS) as pool:
        total = sum(pool.map(write, range(THREADS)))
    return total / (time.perf_counter() - began_s)
