"""Ask every interface of a node about the backups, and compare the answers with a real restore."""

from __future__ import annotations

import json
import math
import re
from dataclasses import dataclass
from typing import Final

from .sites import ProtectedSite, WeeklyServers

_PROMISE: Final = re.compile(r"you would lose (?!everything)")


@dataclass(frozen=True, slots=True)
class Claims:
    """What a node reports. Each dictionary is by interface.

    Attributes:
        is_restorable: Whether the destination is said to have a good backup.
        meets_3_2_1: Whether the newest snapshot is said to meet the rule.
        loss_s: The recovery point, or None if nothing is promised.
        metric_s: The recovery point in the metrics.
    """

    is_restorable: dict[str, bool]
    meets_3_2_1: dict[str, bool]
    loss_s: dict[str, int | None]
    metric_s: float


def read_claims(site: ProtectedSite, machine: str) -> Claims:
    """Ask the commands, the Python client, the metrics and the console of one machine."""
    name = site.destination
    status_text = site.ask(machine, "status").out
    report_result = site.ask(machine, "backup", "status")
    listing_text = site.ask(machine, "snapshot", "list").out
    listing = json.loads(site.ask(machine, "snapshot", "list", "-o", "json").out)
    doctor = site.ask(machine, "backup", "doctor").out
    overview = site.open_console(machine).get("/overview").text
    backups_page = site.open_console(machine).get("/backups").text
    status = json.loads(site.ask(machine, "status", "-o", "json").out)
    report = json.loads(site.ask(machine, "backup", "status", "-o", "json").out)
    with site.nodes[machine].client() as client:
        python = client.backups.status()
        metrics = client.get("/metrics").body
    first_row = re.findall(r" Size (.*?) [\d.]+ kB", backups_page)[0]
    good_copies = rf'heroctl_backup_copies{{dest="{name}",state="ok"}} [1-9]'
    return Claims(
        is_restorable={
            "status": bool(_PROMISE.search(status_text)),
            "backup status": bool(_PROMISE.search(report_result.out)),
            "backup status JSON": report["snapshots"][0]["copies"][name] == "ok",
            "snapshot list": f"{name}=ok" in listing_text,
            "snapshot list JSON": listing[0]["copies"][name] == "ok",
            "doctor": not re.search(rf"(?m)^fail +{name} ", doctor),
            "Python": python.snapshots[0].copies[name] == "ok",
            "metrics": bool(re.search(good_copies, metrics)),
            "console overview": bool(_PROMISE.search(overview)),
            "console backups": first_row.endswith((" ok", " ok, not read back")),
        },
        meets_3_2_1={
            "backup status": "meets the 3-2-1 rule" in report_result.out,
            "backup status exit code": report_result.code == 0,
            "backup status JSON": report["holds"],
            "Python": python.meets_3_2_1,
        },
        loss_s={
            "status JSON": status.get("recovery_point", {}).get("seconds"),
            "backup status JSON": (report.get("recovery_point") or {}).get("seconds"),
            "Python": python.recovery_point_s,
        },
        metric_s=read_recovery_point_metric(site, machine),
    )


def read_recovery_point_metric(site: ProtectedSite, machine: str) -> float:
    """Return the value of the metric, which must never be absent."""
    with site.nodes[machine].client() as client:
        metrics = client.get("/metrics").body
    return float(re.findall(r"(?m)^heroctl_recovery_point_seconds (\S+)", metrics)[0])


def compare_claims(site: ProtectedSite, machine: str, restored_jobs: int) -> None:
    """Check that a machine promises what a restore has delivered."""
    asked_s = site.clock.now_s()
    claims = read_claims(site, machine)
    is_restorable = restored_jobs > 0
    has_three_copies = is_restorable and isinstance(site, WeeklyServers)
    context = f"{restored_jobs} jobs were restored, but {machine} reports {claims}"
    assert set(claims.is_restorable.values()) == {is_restorable}, context
    assert set(claims.meets_3_2_1.values()) == {has_three_copies}, context
    if not is_restorable:  # The metric keeps its value until the alert fires.
        assert set(claims.loss_s.values()) == {None}, context
        return
    first_lost_s = min(site.written_s[restored_jobs:], default=math.inf)
    for loss_s in (*claims.loss_s.values(), claims.metric_s):
        assert loss_s is not None, context
        assert -math.inf < asked_s - loss_s < first_lost_s, context
