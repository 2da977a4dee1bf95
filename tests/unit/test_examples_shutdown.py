"""Each example and tutorial closes on SIGTERM, and each manifest leaves it the time."""

from __future__ import annotations

import re

import pytest

from tests.harness.paths import ROOT

EXAMPLES = ROOT / "examples"
HANDLER = "signal.signal(signal.SIGTERM, lambda *_: sys.exit())"
SERVER_HOOKS = ("lifespan=", "cleanup_ctx", "def worker_exit")
STOP_TIMEOUT_S = 45  # A task's grace period and cleanup, and the rest of `close()`.


def test_every_program_has_a_handler_or_a_shutdown_hook() -> None:
    programs = []
    for path in EXAMPLES.rglob("*.py"):
        if path.parent.name != "patroni":  # It is a plugin, and Patroni handles the signal.
            files = [path, *path.parent.glob("gunicorn.conf.py")]
            programs.append("".join(file.read_text() for file in files))
    for page in ROOT.glob("docs/tutorials/*.md"):
        programs += re.findall(r"^```python.*?^```", page.read_text(), re.S | re.M)
    opens = re.compile(
        r"from heroctl_core .*(ControlPlane\.open|\b(Async)?Client\(|connect\()", re.S
    )
    programs = list(filter(opens.search, programs))
    assert len(programs) > 8
    for program in programs:
        assert any(text in program for text in (HANDLER, *SERVER_HOOKS)), program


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
