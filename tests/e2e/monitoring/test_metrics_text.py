"""`ControlPlane.metrics_text`, and the manual's collector for prometheus_client."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import prometheus_client
import pytest
from prometheus_client.parser import text_string_to_metric_families

from heroctl_core import Client, ControlPlane
from heroctl_core.errors import UsageError
from tests.harness.paths import ROOT
from tests.harness.polling import wait

PAGE = ROOT / "docs/how-to/monitoring.md"


def list_series(text: str) -> set[str]:
    return set(re.findall(r"^heroctl_\w+", text, re.MULTILINE))


def test_documented_collector_adds_every_series_to_a_registry(tmp_path: Path) -> None:
    page = PAGE.read_text(encoding="utf-8")
    [code] = re.findall(r'^```python title="collector.py"\n(.*?)^```', page, re.S | re.M)
    (tmp_path / "collector.py").write_text(code)
    collector_class = runpy.run_path(str(tmp_path / "collector.py"))["HeroctlCollector"]
    registry = prometheus_client.CollectorRegistry(auto_describe=True)
    prometheus_client.ProcessCollector(registry=registry)  # The default registry has it too.
    with ControlPlane.open(data_dir=tmp_path / "state") as cp:
        registry.register(collector_class(cp))
        revision = cp.jobs.put("web", {}).revision
        assert registry.get_sample_value("heroctl_revision") >= revision
        assert registry.get_sample_value("heroctl_raft_has_quorum") == 1
        series = list_series(cp.metrics_text())
        scraped = prometheus_client.generate_latest(registry).decode()
        assert {"heroctl_raft_commit_seconds_bucket", "heroctl_api_refused_total"} <= series
        assert series <= list_series(scraped)
        names = [family.name for family in text_string_to_metric_families(scraped)]
        assert len(names) == len(set(names))
        assert not (tmp_path / "state/heroctl.sock").exists()
    assert registry.get_sample_value("heroctl_raft_has_quorum") == 0


def test_text_hides_names_that_the_actor_may_not_see(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path) as cp, Client(cp.address) as client:
        client.task("payroll", "0 3 * * *")(lambda _: None)
        wait(lambda: "payroll" in cp.metrics_text())
        cp.acl.policies.put("jobs", [{"resource": "job", "name": "*", "actions": ["read"]}])
        actor = cp.acl.authenticate(cp.acl.tokens.put("scraper", ["jobs"]).text)
        assert "payroll" not in cp.metrics_text(actor=actor)
        with pytest.raises(UsageError):
            cp.metrics_text(actor="scraper")
