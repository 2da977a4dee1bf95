"""The example catalog is consistent and has no real secret, and the programs close on SIGTERM."""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.alerts.limit_rules import WARNING_FRACTION
from heroctl_core.config.documents import parse_values
from heroctl_core.limits import MIB
from heroctl_core.state.sizing import RESERVE_BYTES, estimate_needed_bytes
from tests.harness.in_memory.memory_node import serve
from tests.harness.paths import ROOT

MAKE_METRICS = ROOT / "scripts" / "demo" / "sample_metrics.py"
END = "2026-04-26T03:00:00Z"


@pytest.fixture(scope="module")
def catalogue() -> dict[str, list[dict[str, Any]]]:
    """Return the documents of all files by kind."""
    found: dict[str, list[dict[str, Any]]] = {}
    for path in sorted((ROOT / "examples" / "catalogue").glob("*.yaml")):
        for value in parse_values(path.read_text(encoding="utf-8"), name=path.name):
            assert isinstance(value, dict)
            found.setdefault(str(value["kind"]), []).append(value)
    return found


@pytest.fixture(scope="module")
def metrics() -> list[dict[str, Any]]:
    """Return the generated metric documents."""
    return [json.loads(line) for line in generate_metrics(seed="1").splitlines() if line != "---"]


def generate_metrics(*, seed: str, end: str = END) -> str:
    """Return the output of scripts/demo/sample_metrics.py under the given hash seed."""
    command = [sys.executable, str(MAKE_METRICS), "--end", end]
    return subprocess.check_output(command, text=True, env={"PYTHONHASHSEED": seed})


def test_counts_match_the_documentation(catalogue: dict[str, list[dict[str, Any]]]) -> None:
    counts = {kind: len(documents) for kind, documents in catalogue.items()}
    rules = sum(len(policy["rules"]) for policy in catalogue["policy"])
    assert (counts["job"], counts["secret"], rules, counts["node"]) == (47, 23, 12, 4)
    assert counts["ingress"] == 9
    assert counts["token"] == 5


@pytest.mark.process
def test_node_accepts_every_document(tmp_path: Path, metrics: list[dict[str, Any]]) -> None:
    folder = tmp_path / "catalogue"
    shutil.copytree(ROOT / "examples" / "catalogue", folder)
    now = datetime.now(UTC).replace(minute=0, second=0)
    (folder / "metrics.yaml").write_text(
        generate_metrics(seed="1", end=f"{now:%Y-%m-%dT%H:%M:%SZ}")
    )
    with serve(tmp_path) as served:
        heroctl = [sys.executable, "-m", "heroctl_cli", "apply", "-o", "json", "-f", str(folder)]
        environment = {**os.environ, "HEROCTL_DATA_DIR": str(tmp_path)}
        result = json.loads(subprocess.check_output(heroctl, text=True, env=environment))
        rules = [rule for policy in served.node.acl.list_policies() for rule in policy.rules]
    assert len(rules) == 12
    assert Counter(change["kind"] for change in result["changes"]) == {
        "node": 4, "policy": 6, "token": 5, "job": 47, "secret": 23, "ingress": 9,
        "metrics": len(metrics),
    }  # fmt: skip


def test_names_are_unique(catalogue: dict[str, list[dict[str, Any]]]) -> None:
    for kind, documents in catalogue.items():
        most = Counter(document["name"] for document in documents).most_common(1)[0]
        assert most[1] == 1, (kind, most)


def test_references_resolve(catalogue: dict[str, list[dict[str, Any]]]) -> None:
    names = {kind: {document["name"] for document in rows} for kind, rows in catalogue.items()}
    used = {name for job in catalogue["job"] for name in job["spec"].get("secrets", {}).values()}
    assert used == names["secret"]
    assert {row["job"] for row in catalogue["ingress"]} <= names["job"]
    assert {policy for row in catalogue["token"] for policy in row["policies"]} <= names["policy"]


def test_every_secret_is_marked_as_fake(catalogue: dict[str, list[dict[str, Any]]]) -> None:
    for document in catalogue["secret"]:
        value = document.get("value") or base64.b64decode(document["value_base64"]).decode()
        assert "fake" in value, document["name"]


@pytest.mark.process
def test_metrics_cover_seven_full_days(metrics: list[dict[str, Any]]) -> None:
    series: dict[str, list[dict[str, Any]]] = {}
    for document in metrics:
        series.setdefault(f"{document['series']} {document['labels']}", []).append(document)
    assert len(series) == 12
    for documents in series.values():
        assert [document["start"][8:10] for document in documents] == [*map(str, range(19, 26))]
        assert {document["start"][10:] for document in documents} == {END[10:]}
        assert all(len(document["values"]) == 24 * 60 for document in documents)
        assert all(document["step_s"] == 60 for document in documents)


@pytest.mark.process
def test_metrics_are_deterministic() -> None:
    assert generate_metrics(seed="1") == generate_metrics(seed="2")


EXAMPLES = ROOT / "examples"
STOP_TIMEOUT_S = 45  # A task's grace period and cleanup, and the rest of `close()`.


def test_no_program_of_the_manual_needs_a_signal_handler() -> None:
    paths = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *EXAMPLES.rglob("*.py")]
    assert [path for path in paths if "signal.signal(" in path.read_text()] == []


@pytest.mark.parametrize(
    "name",
    [
        "deploy/compose.yaml",
        "deploy/heroctl-server.service",
        "deploy/kubernetes.yaml",
        "statefulset/kubernetes.yaml",
    ],
)
def test_stop_timeout_covers_the_shutdown(name: str) -> None:
    timeout = r"(?:terminationGracePeriodSeconds: |stop_grace_period: |TimeoutStopSec=)(\d+)(m?)"
    [(number, minutes)] = re.findall(timeout, (EXAMPLES / name).read_text())
    assert int(number) * (60 if minutes else 1) >= STOP_TIMEOUT_S


@pytest.mark.parametrize("name", ["deploy/kubernetes.yaml", "statefulset/kubernetes.yaml"])
def test_memory_meets_the_sizing_rule_for_20_mb_of_small_rows(name: str) -> None:
    """The request counts too, because many clusters set the limit to it."""
    state_bytes = 20_000_000
    row_bytes = 80  # A setting with a short name and a number takes about 90.
    needed_bytes = estimate_needed_bytes(state_bytes, state_bytes // row_bytes)
    amounts_mib = re.findall(r"memory: (\d+)Mi", (EXAMPLES / name).read_text())
    memory_bytes = min(map(int, amounts_mib)) * MIB
    assert needed_bytes <= memory_bytes
    assert needed_bytes - RESERVE_BYTES < WARNING_FRACTION * memory_bytes  # No alert fires.


@pytest.mark.parametrize("page", ["README.md", "docs/how-to/install.md"])
def test_manual_states_the_sizing_rule_of_the_code(page: str) -> None:
    text = (EXAMPLES.parent / page).read_text()
    amounts_mb = re.findall(r"(?i)twice the state plus (\d+) MB", text)
    assert {int(amount) * 10**6 for amount in amounts_mb} == {estimate_needed_bytes(0, 0)}
