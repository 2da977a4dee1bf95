"""Run releases of `redeployed_service`, each on an empty disk, and record what they do."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from benchmarks.helpers.deploy_history import CLUSTER
from benchmarks.helpers.distant_bucket import BucketRequest, DistantBucket
from benchmarks.helpers.process_memory import PeakSampler, list_children
from heroctl_core.backup.storage.factory import CHANGES, CLAIMS, open_claim_storage
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.recovery.automatic.sign_of_life import build_sign_name, open_sign
from tests.harness.polling import wait

PREFIX: Final = "service/"
_PROGRAM: Final = Path(__file__).with_name("redeployed_service.py")
_TIMEOUT_S: Final = 900  # This covers a start with a year of deploys.
_QUIET_S: Final = 3.0

Events = Mapping[str, Sequence[str]]


class Ending(Enum):
    """How a release ends."""

    BROKEN = auto()  # It raises an exception in the first line of its `with` block.
    IMMEDIATE = auto()  # It closes directly after its first write.
    DURING_RUN = auto()  # It gets SIGTERM during a run of the task, but not the first.
    SETTLED = auto()  # It gets SIGTERM during a run, once the start's background work has ended.


_BEHAVIORS: Final = {Ending.BROKEN: "broken", Ending.IMMEDIATE: "brief"}


@dataclass(frozen=True, slots=True)
class DeployedRelease:
    """What one process of the service has reported, requested and used. Times are monotonic."""

    ending: Ending
    events: Events
    requests: Sequence[BucketRequest]
    log: str
    started_s: float
    stop_duration_s: float
    open_peak_mb: float
    peak_mb: float
    has_final_sign: bool

    @property
    def close_duration_s(self) -> float:
        """The time that `close()` took."""
        return self.measure_until("closed") - self.measure_until("closing")

    def measure_until(self, event: str) -> float:
        """Return the seconds from the start until an event first happened."""
        return float(self.events[event][0]) - self.started_s

    def list_requested_keys(self, *methods: str) -> list[str]:
        """Return the key of each request with one of `methods` before `open` returned."""
        opened_s = float(self.events["open"][0])
        early = (request for request in self.requests if request.ended_s < opened_s)
        return [request.key for request in early if request.method in methods]


@dataclass(frozen=True, slots=True)
class Deployer:
    """The setup of a service. `environment` selects a library other than this process's."""

    bucket: DistantBucket
    key_file: Path
    environment: Mapping[str, str] | None = None
    program: Path = _PROGRAM

    def deploy(self, ending: Ending) -> DeployedRelease:
        """Run one release until it has exited, and discard its disk."""
        events = defaultdict[str, list[str]](list)
        self.bucket.requests.clear()
        with tempfile.TemporaryDirectory(prefix="release-", dir=self.key_file.parent) as name:
            log_file = Path(name, "log")
            started_s = time.monotonic()
            with self._start(log_file, ending) as process, PeakSampler([process.pid]) as memory:
                reader = threading.Thread(target=_collect_events, args=(process.stdout, events))
                reader.start()
                try:
                    wait(lambda: events["open"] or process.poll() is not None, _TIMEOUT_S)
                    open_peak_mb = memory.peak_mb
                    stop_duration_s = self._stop(process, events, ending)
                finally:
                    process.kill()
                    reader.join()
            log = log_file.read_text()
        assert "is broken" in log if ending is Ending.BROKEN else process.returncode == 0, log
        return DeployedRelease(
            ending=ending,
            events=events,
            requests=tuple(self.bucket.requests),
            log=log,
            started_s=started_s,
            stop_duration_s=stop_duration_s,
            open_peak_mb=open_peak_mb,
            peak_mb=memory.peak_mb,
            has_final_sign=self._has_final_sign(),
        )

    def _has_final_sign(self) -> bool:
        sealed = io.BytesIO()
        claims = open_claim_storage(self.bucket.upstream.storage(prefix=PREFIX))
        claims.get(build_sign_name(CLUSTER), sealed)
        sign = open_sign(sealed.getvalue(), CLUSTER, [load_key_file(self.key_file)])
        return sign.final is not None

    def _start(self, log_file: Path, ending: Ending) -> subprocess.Popen[str]:
        server = self.bucket.server
        inherited = (self.environment or os.environ).items()
        environment = {name: value for name, value in inherited if not name.startswith("AWS_")}
        environment |= server.build_environment() | {"AWS_DEFAULT_REGION": "us-east-1"}
        disk = log_file.parent
        url = f"s3://{server.bucket}/{PREFIX}"
        arguments = [disk.name, str(self.key_file), url, _BEHAVIORS.get(ending, "working")]
        with log_file.open("wb") as log:
            return subprocess.Popen(
                [sys.executable, "-P", str(self.program), *arguments],
                cwd=disk,
                env=environment,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )

    def _stop(self, process: subprocess.Popen[str], events: Events, ending: Ending) -> float:
        """Send SIGTERM when it is due, and return the seconds from then until the exit."""

        def is_ready_to_stop() -> bool:
            is_in_run = len(events["task"]) > len(events["task_ended"]) > 0
            if not (is_in_run and events["listed"]):
                return False
            return ending is Ending.DURING_RUN or self._has_settled(process.pid, events)

        wait(lambda: process.poll() is not None or is_ready_to_stop(), _TIMEOUT_S)
        stopped_s = time.monotonic()
        process.terminate()
        process.wait(_TIMEOUT_S)
        return time.monotonic() - stopped_s

    def _has_settled(self, pid: int, events: Events) -> bool:
        """Check that retention has run, only writes use the bucket, and no restore test runs."""
        if not events["pruned"]:
            return False
        latest = list_background_requests(tuple(self.bucket.requests))[-1]
        active_s = max(float(events["pruned"][0]), latest.ended_s)
        return time.monotonic() - active_s > _QUIET_S and not list_children(pid)


def list_background_requests(requests: Sequence[BucketRequest]) -> list[BucketRequest]:
    """Leave out what a release's writes cause: its own change segments and the check for rivals."""
    uploaded = (request.key for request in requests if request.method == "PUT")
    keys = {PREFIX + CLAIMS, *(key for key in uploaded if key.startswith(PREFIX + CHANGES))}
    return [request for request in requests if request.key not in keys]


def _collect_events(lines: Iterable[str], events: defaultdict[str, list[str]]) -> None:
    for line in lines:
        event, _, value = line.rstrip().partition(" ")
        events[event].append(value)
