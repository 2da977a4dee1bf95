"""Command durations on large data: applying directories, lists, graphs and old backups.

One node runs in its own process without TLS. Each command is a new process, so the times include
Python's startup. The directory holds jobs, and a tenth as many secrets and routes.
"""

from __future__ import annotations

import io
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from itertools import accumulate
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.cluster import serving
from benchmarks.helpers.preloaded_state import job_name, job_spec, secret_name
from benchmarks.helpers.report import Line
from benchmarks.helpers.scale import scale
from heroctl_core import Client
from heroctl_core.backup.naming.names import build_archive_name, parse_archive_name
from heroctl_core.base.clock import DAY_MS, rfc3339
from heroctl_core.config.model import Backup
from heroctl_core.config.yaml_text import dump
from heroctl_core.snapshot.manifest import SECTIONS
from heroctl_core.snapshot.reader import peek_manifest
from heroctl_core.snapshot.writer import Section, write_archive

SERIES: Final = scale(900, small=3)
COPIES: Final = scale(4286, small=20)
_DAY_S: Final = 86_400
_DOCUMENTS_PER_FILE: Final = 100
_SIZES: Final = scale({"1k": 1000, "10k": 10_000, "100k": 100_000}, small={"1k": 20})

LINES: Final = (
    *(Line(f"apply_{k}_s", f"apply of {n:,} jobs, first time", "s") for k, n in _SIZES.items()),
    *(Line(f"again_{k}_s", f"apply of {n:,} jobs, unchanged", "s") for k, n in _SIZES.items()),
    *(Line(f"first_{k}_s", f"first line of job list, {n:,} jobs", "s") for k, n in _SIZES.items()),
    *(Line(f"json_{k}_s", f"job list -o json, {n:,} jobs", "s") for k, n in _SIZES.items()),
    *(Line(f"json_{k}_mb", f"its memory, {n:,} jobs", "MB") for k, n in _SIZES.items()),
    *(Line(f"yaml_{k}_s", f"job list -o yaml, {n:,} jobs", "s") for k, n in _SIZES.items()),
    Line("graph_s", f"metrics graph of a day, {SERIES} series", "s"),
    Line("prune_s", f"snapshot prune --yes, {COPIES:,} copies in a directory", "s"),
)


def measure_commands() -> dict[str, float]:
    """Time the commands at each size, on a new node."""
    found: dict[str, float] = {}
    for key, jobs in _SIZES.items():
        with (
            serving(1, backup=Backup(enabled=True)) as nodes,
            tempfile.TemporaryDirectory(prefix="heroctl-bench-") as folder,
        ):
            address = f"unix:{nodes.socket(nodes.leader())}"
            write_documents(Path(folder), jobs)
            apply = "apply", "--prune", "bench", "-f", folder
            found[f"apply_{key}_s"], _ = _run(address, *apply)
            found[f"again_{key}_s"], _ = _run(address, *apply)
            found[f"first_{key}_s"] = _time_first_line(address)
            found[f"json_{key}_s"], found[f"json_{key}_mb"] = _run(address, *_LIST, "json")
            found[f"yaml_{key}_s"], _ = _run(address, *_LIST, "yaml")
            if key == "1k":
                _store_samples(address)
                found["graph_s"], _ = _run(address, "metrics", "graph", "cpu")
                _run(address, "backup", "run")
                _add_old_copies(nodes.folder / nodes.leader() / "backups")
                found["prune_s"], _ = _run(address, "snapshot", "prune", "--yes")
    return found


def write_documents(folder: Path, jobs: int) -> None:
    """Write files of a hundred documents each."""
    few = range(0, jobs, 10)
    documents: dict[str, list[dict[str, Any]]] = {
        "job": [{"name": job_name(n), "spec": job_spec(n)} for n in range(jobs)],
        "secret": [{"name": secret_name(n), "value": f"fake-{n}"} for n in few],
        "ingress": [
            {"name": f"route-{n}", "host": f"s{n}.example.org", "job": job_name(n), "port": 80}
            for n in few
        ],
    }
    for kind, found in documents.items():
        for first in range(0, len(found), _DOCUMENTS_PER_FILE):
            some = [
                dump({"kind": kind, **each}) for each in found[first : first + _DOCUMENTS_PER_FILE]
            ]
            Path(folder, f"{kind}-{first:06}.yaml").write_text("---\n".join(some))


_LIST: Final = ("job", "list", "-o")


# A process begins with the peak memory of the one that starts it: this one has many documents.
_MEASURED: Final = """
import resource, subprocess, sys, time
started = time.perf_counter()
code = subprocess.call(sys.argv[1:], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
taken_s = time.perf_counter() - started
print(taken_s, resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
sys.exit(code)
"""


def _start_python(address: str, *words: str) -> subprocess.Popen[bytes]:
    environment = {**os.environ, "HEROCTL_ADDR": address}
    return subprocess.Popen([sys.executable, *words], env=environment, stdout=subprocess.PIPE)


def _run(address: str, *words: str) -> tuple[float, float]:
    """Run a command, and return its seconds and its peak memory in megabytes."""
    command = (sys.executable, "-m", "heroctl_cli", *words)
    with _start_python(address, "-c", _MEASURED, *command) as process:
        output, _ = process.communicate()
    if process.returncode:
        raise RuntimeError(f"heroctl {' '.join(words)} ended with {process.returncode}")
    taken_s, kilobytes = map(float, output.split())
    return taken_s, kilobytes / 1000


def _time_first_line(address: str) -> float:
    started = time.perf_counter()
    with _start_python(address, "-m", "heroctl_cli", "job", "list") as process:
        assert process.stdout is not None
        process.stdout.readline()
        return time.perf_counter() - started


def _store_samples(address: str) -> None:
    """Store one day of slowly changing samples, one per minute, for each series."""
    start = time.strftime("%Y-%m-%dT%H:%M:00Z", time.gmtime(time.time() - _DAY_S))
    with Client(address, fail_fast=True) as client:
        for number in range(SERIES):
            steps = (random.randint(-9, 9) for _ in range(_DAY_S // 60))
            values = [level / 10 for level in accumulate(steps, initial=400)]
            document = {"series": "cpu", "labels": {"node": str(number)}, "values": values}
            client.request("POST", "/v1/metrics", body={**document, "start": start, "step_s": 60})


def _add_old_copies(folder: Path) -> None:
    """Add intact, empty backups of the same cluster, dated hourly and ending a year ago."""
    newest = max(folder.glob("*.tar.gz"))  # The names sort by time.
    parsed = parse_archive_name(newest.name)
    metadata_dir = folder / "metadata"
    assert parsed is not None
    facts = json.loads((metadata_dir / f"{newest.name}.json").read_text())
    header = peek_manifest(lambda size: newest.read_bytes()[:size], newest.name).header
    sections = [Section(name, 1, []) for name in SECTIONS if name != "digests"]
    for hours in range(COPIES):
        created_ms = parsed.created_ms - 365 * DAY_MS - hours * DAY_MS // 24
        data = io.BytesIO()
        dated = replace(header, created_ms=created_ms)
        saved = write_archive(data, sections, dated, [], folder.parent, unencrypted=True)
        where = parsed.cluster, parsed.cluster_id, parsed.generation, parsed.revision
        name = build_archive_name(*where, created_ms, saved.sha256)
        metadata = {**facts, "created-at": rfc3339(created_ms), "sha256": saved.sha256}
        metadata["size"] = str(saved.size_bytes)
        (metadata_dir / f"{name}.json").write_text(json.dumps(metadata))
        (folder / name).write_bytes(data.getvalue())
