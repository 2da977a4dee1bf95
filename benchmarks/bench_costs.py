"""How many requests and downloads a month of backups causes at one bucket.

A real node with the settings of `heroctl init --backup` and 1,000 rows runs on a simulated clock,
until it has a month of snapshots and a full recovery window. One further day is counted and
multiplied by 30, and one restore test is added. Only the leader uses the bucket, so one node is
enough. The busy cluster changes a row every five minutes.

`recover` is measured on three embedded members, without jumps of the clock: the requests for their
sign of life in 30 minutes, and all requests from a total loss until the members serve again.
Needs gcc.

Jumps of the simulated clock cause retries, so the counts, especially of listings, vary by run.
"""

from __future__ import annotations

import argparse
import random
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import Client, generate_key_file
from tests.harness.polling import wait
from tests.harness.soak.bucket import BucketUsage
from tests.harness.soak.site import AgingSite

ROWS: Final = scale(1000, small=10)
MONTH_DAYS: Final = 30
_AGE_DAYS: Final = scale(MONTH_DAYS + 1, small=1)
_WINDOW_DAYS: Final = scale(8, small=1)
_UPLOAD_INTERVAL_S: Final = 60
_STEP_S: Final = scale(300, small=8 * 3600)
_HOUR_S = 3600
_DAY_S = 86_400
# One upload more or less then changes the result by under 2%.
_SIGN_WINDOW_S: Final = scale(1800, small=60)
_PARTS: Final = ("idle", "busy", "recover")
_KINDS: Final = ("PUT", "LIST", "GET", "HEAD", "DELETE")
_MEMBER: Final = """
import sys
from heroctl_core import ControlPlane

data_dir, key_file, listen, *peers = sys.argv[1:]
ControlPlane.open(
    data_dir=data_dir, key_file=key_file, listen=listen, peers=peers,
    backup="s3://backups/demo/", recover=True,
).wait()
"""
_FIGURES: Final = {
    **{kind: (kind, "requests") for kind in _KINDS},
    "downloaded_mb": ("downloaded objects", "MB"),
    "stored_mb": ("stored", "MB"),
}
_USAGE_LINES: Final = tuple(
    Line(f"{load}_{key.lower()}", f"{load}: {text}", unit)
    for load in ("idle", "busy")
    for key, (text, unit) in _FIGURES.items()
) + tuple(
    Line(f"{part}_{kind.lower()}", f"{text}: {kind}", "requests")
    for part, text in (("recover", "recover, three members"), ("recovery", "one recovery"))
    for kind in _KINDS
)
LINES: Final = (
    *_USAGE_LINES,
    Line("sign_put_daily", "uploads of the sign by three members", "a day", at_most=3000),
    Line("sign_get_daily", "reads of the sign by three members", "a day"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=list(_PARTS))


def main(as_json: bool, *, only: Sequence[str]) -> int:
    """Print the monthly usage of an idle and of a busy cluster, and what `recover` adds."""
    figures: dict[str, float] = {}
    for part in only:
        figures |= _measure_recover() if part == "recover" else _measure(part)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure(load: str) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory,
        AgingSite(Path(directory), size=1) as site,
    ):
        site.create_cluster(*site.bucket_options)
        with site.machines[0].client(timeout_s=120) as client:
            _age_cluster(site, client, is_busy=load == "busy")
            site.bucket.take_usage()
            _run_with_every_check(_DAY_S, site, client, is_busy=load == "busy")
        day = _count(site.bucket.take_usage())
        site.run("n1", "backup", "test", "--run")
        test = _count(site.bucket.take_usage())
        month = {key: MONTH_DAYS * day.get(key, 0) + test.get(key, 0) for key in _FIGURES}
        month["stored_mb"] = sum(site.bucket.list_sizes().values()) / 1e6
    return {f"{load}_{key.lower()}": value for key, value in month.items()}


def _measure_recover() -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory,
        AgingSite(Path(directory)) as site,
    ):
        generate_key_file(site.kit)
        processes = _start_members(site)
        site.advance(_UPLOAD_INTERVAL_S)
        site.bucket.take_usage()
        site.advance(_SIGN_WINDOW_S)
        signs = site.bucket.take_usage().sign_requests
        for process in processes:
            process.kill()
            process.wait()
        for machine in site.machines:
            shutil.rmtree(machine.data_dir)
        site.bucket.take_usage()
        _start_members(site)
        recovery = site.bucket.take_usage().requests
    scale = MONTH_DAYS * _DAY_S / _SIGN_WINDOW_S
    monthly = {f"recover_{kind.lower()}": signs[kind] * scale for kind in _KINDS}
    daily = {
        f"sign_{kind}_daily": monthly[f"recover_{kind}"] / MONTH_DAYS for kind in ("put", "get")
    }
    return monthly | daily | {f"recovery_{kind.lower()}": recovery[kind] for kind in _KINDS}


def _start_members(site: AgingSite) -> list[subprocess.Popen[bytes]]:
    """Start an embedded member on each machine, and wait until all of them serve."""
    peers = [machine.raft for machine in site.machines]
    environment = {
        "AWS_ENDPOINT_URL_S3": site.bucket.endpoint,
        "AWS_ACCESS_KEY_ID": "example",
        "AWS_SECRET_ACCESS_KEY": "example",
    }
    processes = []
    for machine in site.machines:
        arguments = ["-c", _MEMBER, machine.data_dir, site.kit, machine.raft, *peers]
        processes.append(site.start_python(arguments, machine.log_file, environment))
    site.advance_until(
        lambda: all(site.status(name)["fencing"] == "serving" for name in site.nodes),
        "all members serve",
    )
    return processes


def _count(usage: BucketUsage) -> dict[str, float]:
    return {**usage.requests, "downloaded_mb": usage.downloaded_bytes / 1e6}


def _age_cluster(site: AgingSite, client: Client, *, is_busy: bool) -> None:
    """Fill the bucket, and stop at noon.

    The daily verification starts up to an hour later each day. In the idle cluster, it has then
    moved to about 06:00, so a day that was counted from the morning could miss it.
    """
    for number in range(ROWS):
        _write(client, number)
    site.advance_until(site.bucket.list_upload_times, "the first snapshot is stored")
    site.clock.step((4 * _HOUR_S - site.clock.now_s()) % _DAY_S)
    # A skipped day takes its snapshot late, so none expires on the first day that runs in full.
    full_days = _WINDOW_DAYS if is_busy else 1
    for days_left in range(_AGE_DAYS, 0, -1):
        if days_left == 1:  # A verification that jumps have delayed would reach the counted day.
            _run_with_every_check(_DAY_S, site, client, is_busy=is_busy)
        elif days_left <= full_days:
            _run_for(_DAY_S, site, client, is_busy=is_busy)
        else:
            site.advance(5)
            site.clock.step(_DAY_S - 5)
    _run_with_every_check(8 * _HOUR_S, site, client, is_busy=is_busy)


def _run_for(seconds: int, site: AgingSite, client: Client, *, is_busy: bool) -> None:
    """Pass time in steps, and let the node finish its work after each."""
    start_s = int(site.clock.now_s())
    for time_s in range(start_s, start_s + seconds, _STEP_S):
        if is_busy:
            _write_and_await_upload(site, client)
        site.advance(0.2)
        with site.clock.stopped():
            site.clock.step(time_s + _STEP_S - site.clock.now_s())


def _run_with_every_check(seconds: int, site: AgingSite, client: Client, *, is_busy: bool) -> None:
    """Pass time from one check of the bucket to the next, because a jump could skip some."""
    end_s = site.clock.now_s() + seconds
    while site.clock.now_s() < end_s:
        if is_busy:
            _write_and_await_upload(site, client)
        _await_next_check(site)


def _await_next_check(site: AgingSite) -> None:
    with site.clock.stopped():
        checked_s = site.bucket.checked_s
        site.clock.step(max(0.0, checked_s + _STEP_S - site.clock.now_s()))
    wait(lambda: site.bucket.checked_s > checked_s)


def _write_and_await_upload(site: AgingSite, client: Client) -> None:
    written_s = site.clock.now_s()
    _write(client, random.randrange(ROWS))
    site.clock.step(_UPLOAD_INTERVAL_S)
    wait(lambda: max(site.bucket.list_upload_times().values()) >= written_s)


def _write(client: Client, number: int) -> None:
    client.settings.put(f"row-{number}", random.randbytes(128).hex())
