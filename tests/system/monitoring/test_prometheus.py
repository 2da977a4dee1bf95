"""The example Prometheus rules and dashboard, checked with promtool."""

from __future__ import annotations

import json
import math
import re
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core.server.metrics import collect_backup_metrics
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    filter_copies,
    list_active_locations,
)
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.sites.empty_site import EmptySite, Machine, find_loopback_addresses

DEPLOY = ROOT / "examples" / "deploy"
DAY_MS = 86_400_000
DAYS = 10
A_DAY = 24 * 12  # Five-minute samples.
NOTHING = f"stale _x{A_DAY - 2}"  # A day without samples.
NO_BACKUP = ("HeroCtlBackupOverdue", "")
SUCCESS = "heroctl_backup_last_success_timestamp_seconds"
# These alerts describe the machine that runs the test, which may be busy or full.
MACHINE_ALERTS = ('name="disk_nearly_full"', 'name="disk_slow"', 'name="link_slow"')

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
    old = make_daily_archives(min(day, 3), far=CopyState.OK)
    new = make_daily_archives(day, away=CopyState.OK)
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


def test_rules_are_silent_on_the_real_metrics_of_a_new_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """Its first restore test is not due yet, and a member has just joined."""
    with EmptySite(tmp_path, find_loopback_addresses("n1", "n2")) as site:
        first, second = site.machines
        monkeypatch.setenv("HEROCTL_CONFIG", str(first.config_file))
        (tmp_path / "store").mkdir()
        backup = ("--backup", str(tmp_path / "store"))
        assert run(["init", "--address", first.raft, "--cluster", "prod", *backup]) == 0
        site.start(first.name)
        site.wait_ready(first.name)
        kit = str(first.kit_file.rename(tmp_path / "kit-in-vault.txt"))
        assert run(["key", "confirm", kit]) == 0
        own = ("--config", str(second.config_file), "--address", second.raft)
        assert run(["join", first.raft, *own, "--key-file", kit]) == 0
        site.start(second.name)
        site.wait_ready()
        capfd.readouterr()
        assert run(["tls", "ca"]) == 0
        context = ssl.create_default_context(cadata=capfd.readouterr().out)
        assert run(["apply", "-f", str(DEPLOY / "prometheus-access.yaml")]) == 0
        (token,) = re.findall(r"heroctl_[0-9a-f]{16}_\S+", capfd.readouterr().out)
        scraped = {each.name: _scrape_when_settled(each, context, token) for each in site.machines}
    series = [each for name, text in scraped.items() for each in _repeat_metrics(text, name)]
    _check_firing_rules(tmp_path, series, "2h", [])


@pytest.mark.parametrize(
    ("name", "eval_time"),
    [("restore_test_overdue", "10m"), ("certificate_expires", "10m"), ("member_joined", "25h")],
)
def test_own_alerts_are_forwarded(tmp_path: Path, name: str, eval_time: str) -> None:
    metrics = f'heroctl_alerts{{name="{name}",severity="warning"}} 1\n{SUCCESS} {time.time()}'
    labels = _format_series_name("", alertname="HeroCtlAlert", name=name)
    series = [*_repeat_metrics(metrics, "n1")]
    _check_firing_rules(tmp_path, series, eval_time, [{"labels": labels, "value": 1}])


def _scrape_when_settled(machine: Machine, context: ssl.SSLContext, token: str) -> str:
    """Return a node's metrics once it knows of the first backup, the join and the key's copy."""
    headers = {"Authorization": f"Bearer {token}"}
    request = urllib.request.Request(f"https://{machine.api}/metrics", headers=headers)

    def scrape() -> str | None:
        with urllib.request.urlopen(request, context=context) as response:
            text: str = response.read().decode()
        has_backup = re.search(rf'^{SUCCESS}{{dest="(?!local@).*}} [1-9]', text, re.MULTILINE)
        is_settled = has_backup and "member_joined" in text and "key_not_copied" not in text
        return text if is_settled else None

    return wait(scrape, every_s=0.2)


def _repeat_metrics(text: str, instance: str) -> Iterator[dict[str, str]]:
    """Yield series for promtool that keep the values of one scrape for more than a day."""
    target = f'job="heroctl",cluster="prod",instance="{instance}"'
    for name, labels, number in re.findall(r"(?m)^(\w+)(?:{(.*)})? (\S+)$", f"up 1\n{text}"):
        value = float(number)
        if "_timestamp_" in name and value:
            value -= time.time()  # The clock of promtool starts at 0.
        if math.isfinite(value) and not labels.startswith(MACHINE_ALERTS):
            yield {"series": f"{name}{{{target},{labels}}}", "values": f"{value:f}+0x400"}


def _check_firing_rules(
    directory: Path, series: list[dict[str, str]], until: str, expected: list[dict[str, object]]
) -> None:
    """Compare the rules that fire at any time up to `until` with the expected samples."""
    firing = f'max by (alertname, name) (max_over_time(ALERTS{{alertstate="firing"}}[{until}]))'
    check = {"expr": firing, "eval_time": until, "exp_samples": expected}
    test = {"interval": "4m", "input_series": series, "promql_expr_test": [check]}
    rules = {"rule_files": [str(DEPLOY / "alerts.yaml")], "evaluation_interval": "4m"}
    path = directory / "test.yaml"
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


def _format_series_name(name: str, /, **labels: str) -> str:
    output = ", ".join(f'{label}="{text}"' for label, text in labels.items() if text)
    return f"{name}{{{output}}}"
