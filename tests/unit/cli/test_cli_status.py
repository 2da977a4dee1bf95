"""heroctl status: what an operator reads first."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from heroctl_core.backup.continuous.lag import DestinationLag, LagSummary
from tests.harness.memory_node import ServedNode

Cli = Callable[..., Any]
NOW_MS = 1_790_000_000_000


def test_the_cause_comes_before_what_follows_from_it(
    cli: Cli, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk takes a node out of the quorum; who reads only the first line makes room."""
    replicator = served.node.replicator
    replicator.go_read_only()
    full = replace(replicator.status(), warnings=("no space left for the log",))
    monkeypatch.setattr(replicator, "status", lambda: full)
    cause, effect = cli("status").err.splitlines()
    assert cause == "warning: no space left for the log"
    assert effect.startswith("warning: no quorum: mode is READ_ONLY")


def test_what_would_be_lost_now_is_said_everywhere(cli: Cli, served: ServedNode) -> None:
    """In the status, the overview of backups, the API and the metrics. Without continuous backup
    it is what the newest snapshot lacks."""
    lost = "if the site were lost now, you would lose 8 s"
    assert "you would lose everything: no destination has a backup" in cli("status").out
    assert lost not in cli("status").out + cli("backup", "status").out
    assert "heroctl_backup_exposure" not in served.client().get_text("/metrics")
    near = DestinationLag("near", None, 42, NOW_MS, "the disk is full")
    exposures = near, DestinationLag("far", NOW_MS - 7_250, 40, NOW_MS)
    served.node.outlook = LagSummary(exposures, {"far"}, NOW_MS, leads=True, has_leader=True)
    assert f"\n{lost}\n" in cli("status").out
    done = cli("backup", "status")
    assert "warning: continuous backup to near: the disk is full\n" in done.err
    overview = done.out
    assert f"\n{lost}\n" in overview
    assert re.search(r"^far +\S+Z +40 +7\.2 s +yes$", overview, re.MULTILINE)
    assert served.client().get("/v1/status").body["exposure"]["text"] == lost
    assert 'heroctl_backup_exposure_seconds{dest="far"} 7.25' in served.client().get_text(
        "/metrics"
    )


def test_the_epoch_is_shown(cli: Cli, served: ServedNode) -> None:
    """By it one sees whether an online restore came through, as the hint of its error says."""
    epoch = served.node.replicator.machine.epoch
    assert f"epoch       {epoch}\n" in cli("status").out
