"""How Client and AsyncClient compare with general-purpose HTTP libraries.

Each client runs in a fresh interpreter and reads the same job from one node over TLS. The clients
alternate over several rounds, because the machine's speed changes within seconds.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.helpers.client_program import ASYNC, KINDS
from benchmarks.helpers.cluster import serving
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import medians
from heroctl_core import Client
from heroctl_core.crypto.pki import CA_CERTIFICATE

ROUNDS: Final = scale(5, small=1)
_PROGRAM: Final = Path(__file__).parent / "helpers" / "client_program.py"
_OURS: Final = ("Client", "AsyncClient")

LINES: Final = tuple(
    Line(f"{kind}_{key}", f"{kind}: {text}", unit, at_most=150 if is_goal else None)
    for kind in KINDS
    for key, text, unit, is_goal in (
        ("first_ms", "from import to the first response", "ms", False),
        ("first_cpu_ms", "CPU until the first response", "ms", kind in _OURS),
        ("mib", "memory", "MiB", False),
        ("threads1_per_s", "1 thread", "calls/s", False),
        ("threads16_per_s", "16 threads", "calls/s", False),
        ("tasks100_per_s", "100 tasks", "calls/s", False),
        ("cpu_us", "CPU of a call", "µs", False),
    )
    if key not in (("threads1_per_s", "threads16_per_s") if kind in ASYNC else ("tasks100_per_s",))
)


def main(as_json: bool) -> int:
    """Print the medians of ROUNDS rounds."""
    notes: set[str] = set()
    with serving(1, tls=True) as nodes, tempfile.TemporaryDirectory() as directory:
        [name] = nodes.names
        token_file = Path(directory, "token")
        ca_file = nodes.folder / CA_CERTIFICATE
        with Client(f"unix:{nodes.socket(name)}", fail_fast=True) as client:
            made = client.request("POST", "/v1/acl/bootstrap", body={}).body
            client.request("PUT", "/v1/jobs/web", body={"spec": {"image": "shop/web:2"}})
        token_file.write_text(made["token"])
        address = f"https://{nodes.api(name)}"
        rounds = [_measure_round(address, token_file, ca_file, notes) for _ in range(ROUNDS)]
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, medians(rounds), as_json=as_json, notes=sorted(notes))


def _measure_round(
    address: str, token_file: Path, ca_file: Path, notes: set[str]
) -> dict[str, float]:
    figures: dict[str, float] = {}
    for kind in KINDS:
        arguments = [sys.executable, _PROGRAM, kind, address, token_file, ca_file]
        done = subprocess.run(arguments, capture_output=True, text=True, check=False)
        if done.returncode:
            notes.add(f"{kind} was skipped: {done.stderr.strip().rpartition(chr(10))[2]}")
            continue
        figures |= {f"{kind}_{key}": value for key, value in json.loads(done.stdout).items()}
    return figures
