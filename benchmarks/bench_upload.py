"""How long an upload to S3 takes, compared with boto3's own upload of the same file.

Both use TLS to the same local rclone server, first through a proxy that limits bandwidth and then
directly. HeroCtl also sends a digest of each part, and can resume after an interruption.
"""

from __future__ import annotations

import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

import boto3
from botocore.config import Config

from benchmarks.helpers.process_memory import peak_mb, reset_peak, resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.slow_link import SlowLink
from heroctl_core.backup.storage.s3 import S3Storage
from tests.harness.servers.s3_server import S3Server, s3_server

SIZE_BYTES: Final = scale(100_000_000, small=10_000_000)
NETWORK_BYTES_S: Final = 50_000_000
ROUNDS: Final = scale(5, small=1)
LINES: Final = (
    Line("upload_s", "upload of 100 MB over 400 Mbit/s, median", "s"),
    Line("boto3_upload_s", "boto3: upload_file, median", "s"),
    Line("ratio", "HeroCtl / boto3", "times", at_most=1.15),
    Line("loopback_s", "the same without a limit, median", "s"),
    Line("boto3_loopback_s", "boto3: upload_file, median", "s"),
    Line("extra_mb", "peak memory above idle while uploading", "MB", at_most=80),
)


def main(as_json: bool) -> int:
    """Print the figures of both sides."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        source = Path(name, "source")
        source.write_bytes(os.urandom(SIZE_BYTES))
        with s3_server(Path(name)) as server, _limit_bandwidth(server) as limited:
            slow, boto3_slow, extra_mb = _compare(limited, source)
            fast, boto3_fast, _ = _compare(server, source)
    figures = {
        "upload_s": slow,
        "boto3_upload_s": boto3_slow,
        "ratio": slow / boto3_slow,
        "loopback_s": fast,
        "boto3_loopback_s": boto3_fast,
        "extra_mb": extra_mb,
    }
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _compare(server: S3Server, source: Path) -> tuple[float, float, float]:
    """Return the median seconds of both uploads, and HeroCtl's extra memory in megabytes."""
    storage = S3Storage(server.storage())
    plain = _create_boto3_client(server)
    list(storage.list())  # loads boto3 and connects
    idle = resident_mb()
    reset_peak()
    storage.put("warm", source, {})
    extra_mb = peak_mb() - idle
    plain.upload_file(str(source), server.bucket, "prod/warm")
    ours = []
    theirs = []
    for number in range(ROUNDS):
        ours.append(_time_call(lambda n=number: storage.put(f"ours-{n}", source, {})))
        key = f"prod/theirs-{number}"
        theirs.append(_time_call(lambda k=key: plain.upload_file(str(source), server.bucket, k)))
    return statistics.median(ours), statistics.median(theirs), extra_mb


def _create_boto3_client(server: S3Server):  # type: ignore[no-untyped-def]
    """Create a boto3 client with the minimum settings for a server other than AWS."""
    return boto3.client(
        "s3",
        endpoint_url=server.endpoint_url,
        region_name="us-east-1",
        verify=str(server.ca_file),
        aws_access_key_id=server.access_key_id,
        aws_secret_access_key=server.secret_access_key,
        config=Config(
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        ),
    )


def _time_call(call: Callable[[], object]) -> float:
    started = time.perf_counter()
    call()
    return time.perf_counter() - started


@contextmanager
def _limit_bandwidth(server: S3Server) -> Iterator[S3Server]:
    """Yield `server` behind a proxy that limits total traffic to NETWORK_BYTES_S."""
    with closing(SlowLink(NETWORK_BYTES_S)) as link:
        address = link.add_proxy(server.endpoint_url.removeprefix("https://"))
        yield replace(server, endpoint_url=f"https://{address}")
