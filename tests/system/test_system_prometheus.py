"""The example Prometheus rules and dashboard, checked with promtool over ten simulated days."""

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
A_DAY = 24 * 12  # Five-minute samples.
NOTHING = f"stale _x{A_DAY - 2}"  # A day without samples.
NO_BACKUP = ("HeroCtlBackupOverdue", "")
SUCCESS = "heroctl_backup_last_success_timestamp_seconds"

pytestmark = pytest.mark.system


def promtool(*words: object) -> None:
    output = subprocess.run(["promtool", *map(str, words)], capture_output=True, text=True)
    assert output.returncode == 0 and "SUCCESS" in output.stdout, output.stdout + output.stderr


def test_alert_rules_and_dashboard_queries_are_valid(tmp_path: Path) -> None:
    dashboard = json.loads((DEPLOY / "dashboard.json").read_text(encoding="utf-8"))
    requested = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    rules = [{"record": f"panel:{number}", "expr": expr} for number, expr in enumerate(requested)]
    panels = tmp_path / "panels.yaml"
    panels.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    for path in (DEPLOY / "alerts.yaml", panels):
        promtool("check", "rules", path)


def make_daily_archives(day: int, **states: CopyState) -> list[Archive]:
    """Return the archive records up to `day`, newest first, each intact on the node."""
    return [
        Archive(f"a{made}", "c", 1, 1, made * DAY_MS, 1, "0",
                copies={"local@n1": Copy(CopyState.OK, made * DAY_MS)}
                | {name: Copy(state, made * DAY_MS) for name, state in states.items()})
        for made in range(day, -1, -1)
    ]  # fmt: skip


def dead(day: int) -> tuple[list[Archive], list[str]]:
    """Model a bucket that never accepted a copy."""
    return make_daily_archives(day, far=CopyState.PENDING), ["far"]


def well(day: int) -> tuple[list[Archive], list[str]]:
    return make_daily_archives(day, far=CopyState.OK), ["far"]


def renamed(day: int) -> tuple[list[Archive], list[str]]:
    """Model a destination renamed after day 3, so that the records have both names."""
    old, new = (
        make_daily_archives(min(day, 3), far=CopyState.OK),
        make_daily_archives(day, away=CopyState.OK),
    )
    return [*new, *old], ["far" if day <= 3 else "away"]


def at_home(day: int) -> tuple[list[Archive], list[str]]:
    """Model a cluster without a destination."""
    return make_daily_archives(day), []


def asleep(day: int) -> tuple[list[Archive], list[str]]:
    """Model a cluster without a destination whose backups stop after day 3."""
    return make_daily_archives(min(day, 3)), []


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
def test_alert_fires_only_when_backup_is_missing(
    tmp_path: Path,
    cluster: Callable[[int], tuple[list[Archive], list[str]]],
    ringing: dict[tuple[str, str], str],
) -> None:
    """A healthy second cluster in the same Prometheus must not mask it."""
    found = [
        {
            "labels": _format_series_name(
                "", alertname=name, cluster="prod", dest=dest, severity=severity
            ),
            "value": 1,
        }
        for (name, dest), severity in ringing.items()
    ]
    firing = 'ALERTS{alertstate="firing", alertname=~"HeroCtl(Backup|Copy)Overdue"}'
    requested = {
        f"count by (alertname, cluster, dest, severity) ({firing})": found,
        'count(ALERTS{severity=""})': [],
    }
    test = {
        "interval": "5m",
        "input_series": [
            *_build_series("prod", map(cluster, range(DAYS + 1))),
            *_build_series("staging", map(well, range(DAYS + 1))),
        ],
        "promql_expr_test": [
            {"expr": expr, "eval_time": f"{DAYS}d", "exp_samples": samples}
            for expr, samples in requested.items()
        ],
    }
    path = tmp_path / "test.yaml"
    rules = {"rule_files": [str(DEPLOY / "alerts.yaml")], "evaluation_interval": "30m"}
    path.write_text(json.dumps({**rules, "tests": [test]}))
    promtool("test", "rules", path)


def test_cluster_without_backup_metrics_alerts_beside_healthy_one(tmp_path: Path) -> None:
    up = {"series": 'up{job="heroctl", cluster="prod"}', "values": "1x300"}
    beside = {
        "series": _format_series_name(SUCCESS, cluster="staging", dest="far"),
        "values": "0+300x300",
    }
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


def _build_series(
    cluster: str, days: Iterable[tuple[list[Archive], list[str]]]
) -> Iterator[dict[str, str]]:
    """Yield a node's daily metrics in promtool's format."""
    output = [
        collect_backup_metrics(
            filter_copies(archives, list_active_locations(destinations, ["n1"])),
            destinations,
            DAYS * DAY_MS,
        )
        for archives, destinations in days
    ]
    for (dest,) in {labels for samples in output for labels in samples[SUCCESS]}:
        values = (samples[SUCCESS].get((dest,)) for samples in output)
        texts = (NOTHING if value is None else f"{value}x{A_DAY - 1}" for value in values)
        yield {
            "series": _format_series_name(SUCCESS, cluster=cluster, dest=dest),
            "values": " ".join(texts),
        }


def _format_series_name(name: str, **labels: str) -> str:
    output = ", ".join(f'{label}="{text}"' for label, text in labels.items() if text)
    return f"{name}{{{output}}}"
