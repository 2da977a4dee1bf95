"""The log lines on the page about automatic recovery are those that real nodes write."""

from __future__ import annotations

import logging
import re

import pytest

from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.sites.recovering_site import open_site

PAGE = (ROOT / "docs/explanation/automatic-recovery.md").read_text(encoding="utf-8")
CLEAN_DEPLOY, TOTAL_LOSS = re.findall(r"(?s)```text\n(.*?)```", PAGE)
# Names, numbers and ages differ from run to run.
VARIABLE = re.compile(
    r"\S*\.\.\.(?: and 1 change segment up to revision \d+)?|\S*\d\S*(?: seconds)?"
)


@pytest.fixture
def site(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, logger="heroctl")
    with open_site(tmp_path, monkeypatch) as site:
        yield site


def list_missing_lines(excerpt, caplog):
    log = "\n".join(f"{record.levelname} {record.getMessage()}" for record in caplog.records)
    lines = [line.partition(" ")[2] for line in excerpt.splitlines()]
    patterns = {line: ".+".join(map(re.escape, VARIABLE.split(line))) for line in lines}
    return [line for line in lines if not re.search(f"(?m)^{patterns[line]}$", log)]


def recover(site, caplog, **arguments):
    caplog.clear()
    with site.open("new", **arguments):
        wait(lambda: "recovered the cluster" in caplog.text and "is stored at" in caplog.text)


def test_clean_deploy_logs_the_first_excerpt(site, caplog):
    with site.open("old") as node:
        site.store_greeting(node)
    recover(site, caplog)
    assert list_missing_lines(CLEAN_DEPLOY, caplog) == []


def test_node_that_restores_after_a_crash_logs_the_second_excerpt(site, caplog):
    # The excerpt is from a cluster, whose writes do not wait for their upload.
    backup = {"storage": str(site.bucket), "continuous": {"writes_wait": False}}
    with site.open("old", backup=backup) as node:
        node.settings.put("greeting", "hello")
    site.replace_final_sign()
    recover(site, caplog, backup=backup)
    assert list_missing_lines(TOTAL_LOSS, caplog) == []
