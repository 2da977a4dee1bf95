"""No secret of a failing service reaches its logs, alerts, console or error reporters."""

from __future__ import annotations

import base64
import gzip
import json
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from tests.harness.marked_service import Marked
from tests.harness.paths import ROOT
from tests.harness.servers.webhook_receiver import WebhookReceiver, run_webhook_receiver
from tests.harness.worker_nodes import stop_node

SECRETS = ("value", "token", "cluster_key", "bucket_key", "webhook")


def list_forms(marker: str) -> list[str]:
    """Return both ends of a marker as text, in hexadecimal, and in base64 at each alignment."""
    parts = [marker[start : start + 9].encode() for start in (0, 1, 2, 21, 22, 23)]
    return [form for p in parts for form in (p.decode(), p.hex(), base64.b64encode(p).decode())]


def locate(value: object, forms: list[str], place: str) -> Iterator[str]:
    """Yield the function and the variable, or the keys, of each text that has one of `forms`."""
    if isinstance(value, dict):
        if "lineno" in value and "filename" in value:
            place = f"{Path(value['filename']).name}:{value.get('function') or value['name']}"
        for key, item in value.items():
            name = place if key in ("vars", "locals") else f"{place}.{key}"
            yield from locate([key, item], forms, name)
    elif isinstance(value, list):
        for item in value:
            yield from locate(item, forms, place)
    elif any(form in str(value) for form in forms):
        yield place


def read_reports(collector: WebhookReceiver) -> dict[str, list[str]]:
    """Return the collected JSON documents by their source."""
    reports = defaultdict(list)
    for body in collector.bodies:
        if body.startswith(b"\x1f\x8b"):
            reports["sentry"] += gzip.decompress(body).decode().splitlines()
        else:
            reports[json.loads(body).get("source", "chat")].append(body.decode())
    return reports


def find_marker(marker: str, reports: list[str], source: str) -> set[str]:
    forms = list_forms(marker)
    matching = [json.loads(text) for text in reports if any(form in text for form in forms)]
    return set(locate(matching, forms, source))


def test_marked_secrets_stay_inside(tmp_path: Path) -> None:
    with run_webhook_receiver() as collector, run_webhook_receiver(403) as refusing:
        addresses = [urlsplit(server.url).netloc for server in (collector, refusing)]
        try:
            subprocess.run(
                [sys.executable, "-m", "tests.harness.marked_service", *addresses],
                cwd=tmp_path,
                env=os.environ | {"PYTHONPATH": str(ROOT), "AWS_EC2_METADATA_DISABLED": "true"},
                check=True,
            )
        finally:
            stop_node(tmp_path / "shared")
    reports = read_reports(collector)
    leaks = {
        f"{name} in {place}"
        for name in SECRETS
        for source, texts in reports.items()
        for place in find_marker(getattr(Marked, name), texts, source)
    }
    assert not leaks, "\n".join(sorted(leaks))

    # The search would also find nothing if the failures or the variables had not been reported.
    for source in ("sentry", "structlog", "structlog with rich"):
        places = find_marker(Marked.control, reports[source], source)
        assert any(place.startswith("secrets.py:put.metadata") for place in places), source
    for source in ("sentry", "log", "chat", "history", "tasks", "alerts", "status", "console"):
        assert "postgres://(hidden)@db.invalid" in "".join(reports[source]), source
    for failure in (
        "controller sync could not",
        "election leader failed",
        "after_save hook",
        "internal server error",
    ):
        assert failure in "".join(reports["sentry"])
    assert f"{addresses[1]}/(hidden)" in "".join(reports["sentry"])
    assert f"/{Marked.webhook}" in refusing.paths
