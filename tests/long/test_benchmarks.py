"""Every benchmark runs at a small size and reports its figures, whose values are not judged."""

from __future__ import annotations

import json
import math
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import pytest

from benchmarks.helpers import wheels
from benchmarks.helpers.scale import SMALL_NOTE, SMALL_VARIABLE
from tests.harness.checkouts import commit, make_checkout
from tests.harness.paths import ROOT
from tests.harness.releases import LATEST


@dataclass(frozen=True, slots=True)
class SmallRun:
    """A benchmark's options, and a pattern for the keys in its `LINES` that they leave out."""

    options: str = ""
    omitted: str | None = None
    key_prefix: str = ""


RUNS: Final = {
    "agent": SmallRun(),
    "backup": SmallRun(),
    "backup_run": SmallRun(),
    "call_cost": SmallRun(),
    "calls": SmallRun("--seconds 1"),
    "clients": SmallRun(),
    "container": SmallRun("--skip recovery", omitted="recovery"),
    "continuous": SmallRun(),
    "costs": SmallRun(),
    "diff": SmallRun(),
    "diskless": SmallRun(),
    "embedded": SmallRun(),
    "etcd": SmallRun("--rounds 1", omitted="baseline|cpu|answers|gateway"),
    "failover": SmallRun("--rounds 1 --timeouts-ms 1000", omitted=r"^\d|_300"),
    "growth": SmallRun(),
    "hooks": SmallRun(),
    "http": SmallRun(),
    "library": SmallRun(),
    "locks": SmallRun(),
    "memory": SmallRun(),
    "million": SmallRun(),
    "network": SmallRun(omitted="embedded_(?!disk)"),
    "online": SmallRun(),
    "overload": SmallRun("--seconds 1"),
    "preview": SmallRun(),
    "pysyncobj": SmallRun(),
    "python": SmallRun(),
    "redeploy": SmallRun("--deploys 2"),
    "repository": SmallRun(),
    "requested": SmallRun(),
    "restore": SmallRun(f"--rounds 1 --baseline {LATEST}"),
    "rows": SmallRun(),
    "scheduler": SmallRun(),
    "script": SmallRun("--large"),
    # The other parts of `sizes` have their own tests.
    "sizes": SmallRun("--only start --rows small --mb 1", "^(?!start)|ratio", "small_1_"),
    "slow_bucket": SmallRun(),
    "snapshot": SmallRun(),
    "startup": SmallRun(),
    "sweep": SmallRun(),
    "upload": SmallRun(),
}


def run_small(*arguments: str | Path) -> str:
    """Run Python with the wheel, as scripts/bench does, and return its standard output."""
    environment = wheels.build_environment(wheels.ensure_checkout_installed())
    with subprocess.Popen(
        [sys.executable, *arguments],
        env=environment | {SMALL_VARIABLE: "1"},
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as process:
        try:
            output, _ = process.communicate()
        finally:
            with suppress(ProcessLookupError):  # A timeout must not leave nodes running.
                os.killpg(process.pid, signal.SIGKILL)
    assert process.returncode == 0, output
    return output


def run_benchmark(name: str, options: str) -> dict[str, Any]:
    output = run_small(ROOT / "scripts/lib/bench.py", name, "--json", *options.split())
    return dict(json.loads(output))


def list_expected_keys(name: str, run: SmallRun) -> set[str]:
    """Read the keys in another process, because some of them depend on the size."""
    program = f"from benchmarks.bench_{name} import LINES\nfor line in LINES: print(line.key)"
    keys = run_small("-c", program).splitlines()
    if run.omitted is not None:
        keys = [key for key in keys if not re.search(run.omitted, key)]
    return {run.key_prefix + key for key in keys}


def test_every_benchmark_has_a_small_run() -> None:
    listing = run_small(ROOT / "scripts/lib/bench.py")
    assert {line.split()[0] for line in listing.splitlines()} == set(RUNS)


@pytest.mark.parametrize("name", RUNS)
def test_benchmark_reports_its_figures(name: str) -> None:
    report = run_benchmark(name, RUNS[name].options)
    expected = list_expected_keys(name, RUNS[name])
    assert expected
    assert expected - set(report["figures"]) == set(), report["notes"]
    assert all(math.isfinite(figure["value"]) for figure in report["figures"].values())
    assert SMALL_NOTE in report["notes"]


@pytest.mark.parametrize(
    ("name", "options", "key"),
    [
        ("etcd", "--rows write", "write_baseline_ratio"),
        ("failover", "--timeouts-ms 1000", f"{LATEST}_1000_s"),
    ],
    ids=["etcd", "failover"],
)
def test_baseline_is_measured(name: str, options: str, key: str) -> None:
    report = run_benchmark(name, f"{options} --rounds 1 --baseline {LATEST}")
    assert key in report["figures"]


def test_wheel_is_rebuilt_only_when_a_source_changes(tmp_path: Path) -> None:
    source = make_checkout(tmp_path / "source")
    target = wheels.ensure_installed(source, tmp_path / "installed", is_pure=True)
    marker = target / "marker"
    marker.touch()

    bytecode = source / "heroctl_core/__pycache__/limits.pyc"
    bytecode.parent.mkdir(exist_ok=True)
    bytecode.touch()
    commit(source, "Change no source")
    wheels.ensure_installed(source, target, is_pure=True)
    assert marker.exists()

    (source / "heroctl_core/limits.py").write_text("CHANGED = True\n")
    wheels.ensure_installed(source, target, is_pure=True)
    assert (target / "heroctl_core/limits.py").read_text() == "CHANGED = True\n"
    assert not marker.exists()
