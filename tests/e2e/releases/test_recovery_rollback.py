"""What the latest release makes of the marked sign and the full lineage that this code stores."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

import pytest

from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.releases import install_release
from tests.harness.sites.recovering_site import SIGN, open_site, refuse_uploads

pytestmark = pytest.mark.process

# It prints the settings once it is ready, or the warning that asks for an operator.
PROGRAM = """
import sys
from heroctl_core import ControlPlane
from heroctl_core.node.auto_recovery import runner as automatic_recovery
from heroctl_core.node.restores import confirmation
from heroctl_core.recovery.automatic import rules
from tests.harness.polling import wait

rules.SILENCE_S = automatic_recovery._READ_INTERVAL_S = confirmation.CLAIM_WAIT_S = 0.1
disk, key, bucket = sys.argv[1:]
with ControlPlane.open(data_dir=disk, key_file=key, backup=bucket, recover=True, wait_s=0) as cp:
    def list_requests():
        holds = [warning for warning in cp.status().warnings if "no state yet" in warning]
        return [hold for hold in holds if "no action is needed" not in hold]

    wait(lambda: cp.status().is_ready or list_requests())
    print(*list_requests() or sorted(setting.name for setting in cp.settings.list()))
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return install_release(tmp_path_factory.mktemp("release"))


@pytest.fixture
def site(tmp_path, monkeypatch):
    with open_site(tmp_path, monkeypatch) as site:
        yield site


def start_release(release, site, bucket):
    return subprocess.check_output(
        [sys.executable, "-P", "-c", PROGRAM, site.directory / "release", site.key, bucket],
        env=os.environ | {"PYTHONPATH": f"{release}:{ROOT}"},
        text=True,
        timeout=DEADLINE_S,
    )


@pytest.mark.parametrize("is_first_start", [True, False])
def test_release_takes_over_from_a_node_that_left_a_marked_sign(
    release, site, monkeypatch, is_first_start
):
    if not is_first_start:
        with site.open("old", wait_s=DEADLINE_S) as node:
            node.settings.put("old", "written")
    refused = refuse_uploads(monkeypatch)
    refused.add(".tar.gz")
    site.open("killed", wait_s=0)
    wait(lambda: (site.bucket / SIGN).exists() and site.read_sign().is_marked)
    bucket = shutil.copytree(site.bucket, site.directory / "after the kill")
    refused.clear()
    assert start_release(release, site, bucket) == ("\n" if is_first_start else "old\n")


def test_release_restores_a_lineage_that_was_cut_to_the_limit(release, site, monkeypatch):
    site.fill_lineage(monkeypatch)
    with site.open("capped", wait_s=DEADLINE_S) as node:
        assert node.status().raft.lineage[0].number == 2
        node.settings.put("capped", "written")
    assert start_release(release, site, site.bucket) == "capped\n"
