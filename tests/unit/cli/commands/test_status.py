"""Tests for `heroctl status`."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.cluster.sizes import describe_needed_memory, describe_state_size
from heroctl_core import ControlPlane
from heroctl_core.alerts.rules import RULES
from heroctl_core.backup.health.lag import DestinationLag, LagSummary
from heroctl_core.raft.interface import Mode
from heroctl_core.server.metrics import render_exposition
from heroctl_core.services.access_control.authorization import Actor
from heroctl_core.values.alerts import AlertProblem
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.polling import wait
from tests.harness.samples.backup_history import seed_backups, seed_restore_tests
from tests.harness.sites.empty_site import EmptySite, find_loopback_addresses

Cli = Callable[..., Any]
NOW_MS = 1_790_000_000_000


@pytest.fixture
def tested_backups(served: ServedNode) -> None:
    """Finish the node's setup, without which it is not healthy."""
    seed_backups(served.node, days=1)
    seed_restore_tests(served.node)


def test_cause_is_printed_before_its_effect(
    cli: Cli, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk takes a node out of the quorum, so the disk warning comes first."""
    replicator = served.node.replicator
    replicator.go_read_only()
    full = replace(replicator.status(), warnings=("no space left for the log",))
    monkeypatch.setattr(replicator, "status", lambda: full)
    cause, effect, _advice = cli("status").err.splitlines()
    assert cause == "warning: no space left for the log"
    assert effect.startswith("warning: no quorum: mode is READ_ONLY")


@pytest.mark.parametrize(
    ("pause_s", "reported_s", "words"), [(86.2, 87, "in 87 s"), (math.inf, None, "two minutes")]
)
def test_lock_pause_is_shown_without_a_warning(
    cli: Cli, served: ServedNode, pause_s: float, reported_s: int | None, words: str
) -> None:
    fencing = "unconfirmed" if pause_s == math.inf else "serving"
    restored = replace(served.node.replicator.status(), fencing=fencing)
    served.node.replicator.status = lambda: restored
    before = cli("status")
    assert "locks" not in before.out
    paused = replace(served.node.replicator.status(), _lock_pause_s=pause_s)
    served.node.replicator.status = lambda: paused
    done = cli("status")
    assert re.search(f"^locks +available {words}", done.out, re.MULTILINE)
    assert (done.err, done.out.splitlines()[0]) == (before.err, before.out.splitlines()[0])
    assert json.loads(cli("status", "-o", "json").out)["lock_pause_s"] == reported_s


def test_final_sign_is_not_shown_as_a_restore(cli: Cli, served: ServedNode) -> None:
    paused = replace(served.node.replicator.status(), _lock_pause_s=math.inf)
    served.node.replicator.status = lambda: paused
    assert re.search("^locks +unavailable while another node", cli("status").out, re.MULTILINE)


def test_recovery_point_appears_in_status_api_and_metrics(cli: Cli, served: ServedNode) -> None:
    lost = "if the site were lost now, you would lose 8 s"
    assert "you would lose everything: no destination has a backup" in cli("status").out
    assert lost not in cli("status").out + cli("backup", "status").out
    assert "heroctl_backup_exposure" not in served.client().get("/metrics").body
    near = DestinationLag("near", None, 42, NOW_MS, "the disk is full")
    exposures = near, DestinationLag("far", NOW_MS - 7_250, 40, NOW_MS)
    served.node.outlook = LagSummary(exposures, {"far"}, NOW_MS, leads=True, has_leader=True)
    assert f"\nrecovery point  {lost}\n" in cli("status").out
    done = cli("backup", "status")
    assert "error: continuous backup to near: the disk is full\n" in done.err
    overview = done.out
    assert lost in overview.splitlines()
    assert re.search(r"^far +\S+Z +40 +7\.2 s +yes$", overview, re.MULTILINE)
    assert served.client().get("/v1/status").body["exposure"]["text"] == lost
    assert (
        'heroctl_backup_exposure_seconds{dest="far"} 7.25' in served.client().get("/metrics").body
    )


def parse_fields(text: str) -> dict[str, str]:
    """Return the labeled lines that precede the table of members."""
    return dict(re.findall(r"^(\S.*?)  +(.*)$", text.partition("\nMEMBER")[0], re.MULTILINE))


@pytest.mark.usefixtures("tested_backups")
def test_status_leads_with_health_members_and_recovery_point(cli: Cli, served: ServedNode) -> None:
    fields = parse_fields(cli("status").out)
    assert list(fields)[:3] == ["health", "members", "recovery point"]
    assert fields["health"] == "healthy"
    assert fields["members"] == "1 of 1 connected"
    assert fields["mode"] == "NORMAL"
    assert not {"term", "generation", "epoch"} & fields.keys()


def test_verbose_adds_term_generation_and_epoch(cli: Cli, served: ServedNode) -> None:
    """The epoch shows whether an online restore completed, as the hint of its error says."""
    status = served.client().get("/v1/status").body
    details = {name: str(status[name]) for name in ("term", "generation", "epoch")}
    assert details["epoch"] == str(served.node.replicator.machine.epoch)
    assert parse_fields(cli("status", "--verbose").out) == parse_fields(cli("status").out) | details


@pytest.mark.parametrize("flags", [(), ("--verbose",)])
def test_json_output_is_the_api_response(
    cli: Cli, served: ServedNode, flags: tuple[str, ...]
) -> None:
    printed = json.loads(cli("status", *flags, "-o", "json").out)
    assert printed.keys() == served.client().get("/v1/status").body.keys()
    assert {"term", "generation", "epoch"} <= printed.keys()


@pytest.mark.parametrize(
    ("changes", "health"),
    [
        ({"mode": Mode.STARTING}, "starting"),
        ({"mode": Mode.READ_ONLY}, "read-only (no quorum)"),
        ({"mode": Mode.READ_ONLY, "fencing": "contested"}, "read-only (split-brain conflict)"),
        ({"leader_id": None}, "not accepting writes"),
        ({"mode": Mode.DEGRADED}, "degraded (a voter is missing)"),
        ({"warnings": ("the disk is slow",)}, "accepting writes, with 1 warning"),
    ],
)
def test_health_names_the_problem(
    cli: Cli,
    served: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    changes: dict[str, Any],
    health: str,
) -> None:
    status = replace(served.node.replicator.status(), **changes)
    monkeypatch.setattr(served.node.replicator, "status", lambda: status)
    assert parse_fields(cli("status").out)["health"] == health


def test_disconnected_members_are_named(
    cli: Cli, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = served.node.replicator.status()
    missing = replace(status.members[0], name="n2", member_id="b" * 32, connected=False)
    status = replace(status, members=(*status.members, missing))
    monkeypatch.setattr(served.node.replicator, "status", lambda: status)
    assert parse_fields(cli("status").out)["members"] == "1 of 2 connected (missing: n2)"


@pytest.mark.process
def test_new_cluster_without_backups_says_how_to_turn_them_on(cli: Cli, tmp_path: Path) -> None:
    (machine,) = EmptySite(tmp_path, find_loopback_addresses("n1")).machines
    own = ("--config", machine.config_file, "--address", machine.raft)
    assert cli("init", "--cluster", "prod", *own).code == 0
    with ControlPlane.open(machine.config_file) as plane:
        wait(lambda: plane.status().is_ready)
        point = plane.status().to_json()["recovery_point"]
    assert point["text"] == "none: backups are off; to turn them on: heroctl config share FILE"
    assert point["seconds"] is None


def test_status_and_metrics_show_the_size_and_the_needed_memory(
    cli: Cli, served: ServedNode
) -> None:
    served.node.settings.put("large", "x" * 150_000)
    fields = parse_fields(cli("status").out)
    assert re.fullmatch(r"150\.\d kB of at most 2\.1 GB", fields["state size"])
    assert re.fullmatch(r"400\.3 MB \(\S+ has 8\.0 GB\)", fields["memory needed"])
    status = json.loads(cli("status", "-o", "json").out)
    state_bytes = status["state_bytes"]
    needed_bytes = 2 * (state_bytes + 300 * sum(1 for _ in served.node.view().rows())) + 400_000_000
    assert status["memory_needed_bytes"] == needed_bytes
    metrics = served.client().get("/metrics").body
    assert f"\nheroctl_state_bytes {state_bytes}\n" in metrics
    assert f"\nheroctl_memory_needed_bytes {needed_bytes}\n" in metrics
    assert "\nheroctl_memory_limit_bytes 8000000000\n" in metrics
    unknown = replace(served.node.status(), memory_limit_bytes=None)
    assert describe_needed_memory(unknown.to_json()).endswith(" is unknown)")
    assert "heroctl_memory_limit_bytes" not in render_exposition(unknown, {})


def test_size_is_unknown_without_permission(served: ServedNode) -> None:
    status = served.node.status()
    hidden = status.to_json(Actor("reader"))
    assert describe_state_size(hidden) == describe_needed_memory(hidden) == "unknown"
    assert "heroctl_state_bytes" not in render_exposition(status, {}, Actor("reader"))


def test_times_are_shown_or_called_unknown(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = served.node.replicator.status()
    [own] = status.members
    members = replace(own, sync_s=0.0004), replace(own, member_id="b", name="old", rtt_s=0.12)
    monkeypatch.setattr(served.node.replicator, "status", lambda: replace(status, members=members))
    rows = [line.split()[-3:] for line in cli("status").out.splitlines()[-2:]]
    assert rows == [["0.4", "ms", "-"], ["unknown", "120", "ms"]]


def lose_majority(served: ServedNode, *, connected: bool = False, **changes: Any) -> None:
    """Make the node a read-only voter of three, whose peers refuse connections."""
    status = served.node.replicator.status()
    [own] = status.members
    names = ("n2", "n3")
    peers = [replace(own, name=n, member_id=n, address=n, connected=connected) for n in names]
    warnings = tuple(f"{name} is unreachable at {name}: refused" for name in names)
    status = replace(status, mode=Mode.READ_ONLY, members=(own, *peers), warnings=warnings)
    served.node.replicator.status = lambda: replace(status, **changes)


def test_lost_majority_has_one_cause_and_the_safe_step_first(cli: Cli, served: ServedNode) -> None:
    lose_majority(served)
    done = cli("status")
    assert re.findall("warning: (.*)", done.err) == ["n2, n3 are unreachable: refused"]
    assert re.search(
        r"(?s)next: start .*\nlast resort, only if .* save .*--force-bootstrap", done.err
    )
    assert "next:" not in done.out
    warnings = cli("status", "-o", "json").err.splitlines()
    assert [json.loads(line)["type"] for line in warnings] == ["warning"] * 3


@pytest.mark.parametrize(
    "changes",
    [
        {"fencing": "contested"},
        {"fencing": "suspended"},
        {"mode": Mode.STARTING},
        {"role": "stopped"},
        {"connected": True},
    ],
)
def test_forced_bootstrap_is_not_suggested_for_another_cause(
    cli: Cli, served: ServedNode, changes: dict[str, Any]
) -> None:
    lose_majority(served, **changes)
    text = cli("status").err
    assert "showing the local state" in text and "--force-bootstrap" not in text


@pytest.fixture
def outage_alerts(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    names = ("read_only", "member_missing", "backup_blocked")
    rules = [rule for rule in RULES if rule.name in names]
    alerts = tuple(rule.build_alert("n2", AlertProblem("text"), has_unit=True) for rule in rules)
    monkeypatch.setattr(type(served.node.alerts), "current", alerts)


@pytest.mark.usefixtures("outage_alerts")
@pytest.mark.usefixtures("tested_backups")
def test_alerts_of_an_outage_that_has_just_ended_are_omitted(cli: Cli, served: ServedNode) -> None:
    lose_majority(served, connected=True, mode=Mode.NORMAL, warnings=())
    assert parse_fields(cli("status").out)["health"] == "healthy"
    assert len(json.loads(cli("status", "-o", "json").out)["alerts"]) == 3


@pytest.mark.usefixtures("outage_alerts")
def test_long_outage_gives_its_advice_once(cli: Cli, served: ServedNode) -> None:
    lose_majority(served)
    text = cli("status").out
    assert text.count("what to do") == text.count("(read_only)") == 1


@pytest.mark.usefixtures("outage_alerts")
def test_long_hold_gives_its_advice_once(cli: Cli, served: ServedNode) -> None:
    warnings = ("UNCONFIRMED: run heroctl cluster resume",)
    lose_majority(served, mode=Mode.DEGRADED, fencing="unconfirmed", warnings=warnings)
    done = cli("status")
    assert "(backup_blocked)" in done.out and "(member_missing)" in done.out
    assert (done.out + done.err).count("cluster resume") == 1


def test_backup_status_names_a_differing_backup_block(cli: Cli, served: ServedNode) -> None:
    warning = "the backup block differs, and the leader's applies"
    status = replace(served.node.replicator.status(), warnings=(warning,))
    served.node.replicator.status = lambda: status
    assert cli("backup", "status").out.startswith(warning)


@pytest.mark.parametrize("name", ["timeline_conflict", "changes_wrong"])
def test_conflict_has_no_recovery_point(cli, served, monkeypatch, name):
    [rule] = [rule for rule in RULES if rule.name == name]
    alert = rule.build_alert("", AlertProblem("text"), has_unit=True)
    monkeypatch.setattr(type(served.node.alerts), "current", (alert,))
    assert parse_fields(cli("status").out)["recovery point"].startswith("unknown until")
