"""The example rules for Prometheus and the dashboard, judged by Prometheus' own tool: which alarms
ring for what a node tells over ten days."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest

from heroctl_core.catalogue.backup_records import (
    Archive,
    Copy,
    CopyState,
    filter_copies,
    list_active_locations,
)
from heroctl_core.server.metrics import collect_backup_metrics

DEPLOY = Path(__file__).resolve().parents[2] / "examples" / "deploy"
DAY_MS = 86_400_000
DAYS = 10
A_DAY = 24 * 12  # samples of five minutes
NOTHING = f"stale _x{A_DAY - 2}"  # a day without
NO_BACKUP = ("HeroCtlBackupOverdue", "")
SUCCESS = "heroctl_backup_last_success_timestamp_seconds"

pytestmark = pytest.mark.system


def promtool(*words: object) -> None:
    told = subprocess.run(["promtool", *map(str, words)], capture_output=True, text=True)
    assert told.returncode == 0 and "SUCCESS" in told.stdout, told.stdout + told.stderr


def test_the_alarms_are_rules_of_prometheus(tmp_path: Path) -> None:
    """What the dashboard asks is in the same language."""
    dashboard = json.loads((DEPLOY / "dashboard.json").read_text(encoding="utf-8"))
    asked = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    rules = [{"record": f"panel:{number}", "expr": expr} for number, expr in enumerate(asked)]
    panels = tmp_path / "panels.yaml"
    panels.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    for path in (DEPLOY / "alerts.yaml", panels):
        promtool("check", "rules", path)


def a_backup_a_day(day: int, **states: CopyState) -> list[Archive]:
    """What the cluster remembers on a day, the newest first: each archive is whole on the node."""
    return [
        Archive(f"a{made}", "c", 1, 1, made * DAY_MS, 1, "0",
                copies={"local@n1": Copy(CopyState.OK, made * DAY_MS)}
                | {name: Copy(state, made * DAY_MS) for name, state in states.items()})
        for made in range(day, -1, -1)
    ]  # fmt: skip


def dead(day: int) -> tuple[list[Archive], list[str]]:
    """A bucket that never took a copy."""
    return a_backup_a_day(day, far=CopyState.PENDING), ["far"]


def well(day: int) -> tuple[list[Archive], list[str]]:
    return a_backup_a_day(day, far=CopyState.OK), ["far"]


def renamed(day: int) -> tuple[list[Archive], list[str]]:
    """A destination that has another name since day 3; the records have both."""
    old, new = a_backup_a_day(min(day, 3), far=CopyState.OK), a_backup_a_day(day, away=CopyState.OK)
    return [*new, *old], ["far" if day <= 3 else "away"]


def at_home(day: int) -> tuple[list[Archive], list[str]]:
    """No destination is configured."""
    return a_backup_a_day(day), []


def asleep(day: int) -> tuple[list[Archive], list[str]]:
    """The same, and no backup after day 3."""
    return a_backup_a_day(min(day, 3)), []


@pytest.mark.parametrize(
    ("cluster", "ringing"),
    [
        (well, {}),
        (dead, {NO_BACKUP: "critical", ("HeroCtlCopyOverdue", "far"): "warning"}),
        (renamed, {}),
        (at_home, {}),
        (asleep, {NO_BACKUP: "critical"}),
    ],
)
def test_an_alarm_rings_when_there_is_no_backup(
    tmp_path: Path,
    cluster: Callable[[int], tuple[list[Archive], list[str]]],
    ringing: dict[tuple[str, str], str],
) -> None:
    """For what is missing, whatever the reason, never for what nobody needs; also beside another
    cluster that is well: one Prometheus may watch both."""
    found = [
        {
            "labels": _labelled("", alertname=name, cluster="prod", dest=dest, severity=severity),
            "value": 1,
        }
        for (name, dest), severity in ringing.items()
    ]
    firing = 'ALERTS{alertstate="firing", alertname=~"HeroCtl(Backup|Copy)Overdue"}'
    asked = {
        f"count by (alertname, cluster, dest, severity) ({firing})": found,
        'count(ALERTS{severity=""})': [],
    }
    test = {
        "interval": "5m",
        "input_series": [
            *_series("prod", map(cluster, range(DAYS + 1))),
            *_series("staging", map(well, range(DAYS + 1))),
        ],
        "promql_expr_test": [
            {"expr": expr, "eval_time": f"{DAYS}d", "exp_samples": samples}
            for expr, samples in asked.items()
        ],
    }
    path = tmp_path / "test.yaml"
    rules = {"rule_files": [str(DEPLOY / "alerts.yaml")], "evaluation_interval": "30m"}
    path.write_text(json.dumps({**rules, "tests": [test]}))
    promtool("test", "rules", path)


def test_a_cluster_without_any_record_rings_beside_one_that_is_well(tmp_path: Path) -> None:
    """Nothing is there to compare, only that its nodes answer."""
    up = {"series": 'up{job="heroctl", cluster="prod"}', "values": "1x300"}
    beside = {"series": _labelled(SUCCESS, cluster="staging", dest="far"), "values": "0+300x300"}
    labels = 'ALERTS{alertname="HeroCtlBackupOverdue", alertstate="firing", '
    test = {
        "interval": "5m",
        "input_series": [up, beside],
        "promql_expr_test": [
            {
                "expr": 'ALERTS{alertname="HeroCtlBackupOverdue"}',
                "eval_time": "1d",
                "exp_samples": [
                    {"labels": labels + 'cluster="prod", severity="critical"}', "value": 1}
                ],
            }
        ],
    }
    path = tmp_path / "test.yaml"
    rules = {"rule_files": [str(DEPLOY / "alerts.yaml")], "evaluation_interval": "30m"}
    path.write_text(json.dumps({**rules, "tests": [test]}))
    promtool("test", "rules", path)


def _series(
    cluster: str, days: Iterable[tuple[list[Archive], list[str]]]
) -> Iterator[dict[str, str]]:
    """What a node tells on each day, as promtool reads it."""
    told = [
        collect_backup_metrics(
            filter_copies(archives, list_active_locations(destinations, ["n1"])),
            destinations,
            DAYS * DAY_MS,
        )
        for archives, destinations in days
    ]
    for (dest,) in {labels for samples in told for labels in samples[SUCCESS]}:
        values = (samples[SUCCESS].get((dest,)) for samples in told)
        texts = (NOTHING if value is None else f"{value}x{A_DAY - 1}" for value in values)
        yield {"series": _labelled(SUCCESS, cluster=cluster, dest=dest), "values": " ".join(texts)}


def _labelled(name: str, **labels: str) -> str:
    told = ", ".join(f'{label}="{text}"' for label, text in labels.items() if text)
    return f"{name}{{{told}}}"
