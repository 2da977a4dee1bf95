"""A node with `recover=True` on a versioned MinIO bucket that fails or is emptied."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys

import pytest

from heroctl_core.backup.storage import s3_client
from heroctl_core.node import runner
from tests.harness.injectors.s3_faults import Fault, s3_faults
from tests.harness.polling import wait
from tests.harness.servers.minio_server import run_minio
from tests.harness.sites.recovering_site import SIGN, open_site, wait_for_warning

pytestmark = pytest.mark.system


@pytest.fixture
def minio(tmp_path_factory):
    with run_minio(tmp_path_factory.mktemp("minio")) as running:
        yield running


@pytest.fixture
def proxy(minio, monkeypatch):
    """Return a proxy for the bucket `versioned`, and point the AWS variables at it."""
    with s3_faults(minio.create_bucket("versioned", versions=True)) as running:
        monkeypatch.setenv("AWS_ENDPOINT_URL", running.server.endpoint_url)
        monkeypatch.setenv("AWS_CA_BUNDLE", str(running.server.ca_file))
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", running.server.access_key_id)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", running.server.secret_access_key)
        yield running


@pytest.fixture
def site(proxy, tmp_path, monkeypatch):
    # This is enough for a slow machine, and less than the timeout of a request.
    monkeypatch.setattr(runner, "_RECOVER_UPLOAD_ENDS_S", 50.0)
    with open_site(tmp_path, monkeypatch) as opened:
        yield opened


def open_node(site, name, *, writes_wait=True, **arguments):
    backup = {"storage": "s3://versioned/", "continuous": {"writes_wait": writes_wait}}
    return site.open(name, backup=backup, **arguments)


@pytest.mark.parametrize("pattern", [r"PUT .*\.piece", r"PUT .*\.tar\.gz", r"GET .*\?uploads"])
@pytest.mark.parametrize("writes_wait", [False, True])
def test_deploy_loses_nothing_after_a_request_hangs(site, proxy, monkeypatch, pattern, writes_wait):
    monkeypatch.setattr(s3_client, "_EARLY_RETRY_S", 1.0)
    cut_request = 0.5 if pattern.startswith("PUT") else None  # The store never receives it.
    proxy.plan_fault(pattern, Fault(pause_s=3600, cut_request=cut_request))
    with open_node(site, "old", writes_wait=writes_wait) as node:
        wait(lambda: node.settings.put("greeting", "hello"))
    assert any(re.match(pattern, request) for request in proxy.requests)
    successor = open_node(site, "new", wait_s=0)
    assert wait(lambda: successor.settings.get_value("greeting", "lost")) == "hello"


@pytest.mark.parametrize("kept", [None, SIGN])
def test_deleted_backups_hold_an_empty_node_until_they_are_restored(site, proxy, minio, kept):
    with open_node(site, "old") as node:
        node.settings.put("greeting", "hello")
    client = minio.client()
    for entry in client.list_objects_v2(Bucket="versioned")["Contents"]:
        if entry["Key"] != kept:
            client.delete_object(Bucket="versioned", Key=entry["Key"])

    with open_node(site, "new", wait_s=0) as node:
        warning = wait_for_warning(node, "keeps their former versions")
    hint = re.search(r"heroctl (recover [^;]+)", warning)[1]
    values = {"URL": "s3://versioned/", "KEY": site.key, "DATA_DIR": site.directory / "new"}
    command = [sys.executable, "-m", "heroctl_cli"]
    command += [values.get(word, word) for word in shlex.split(hint)]
    command += ["--endpoint", proxy.server.endpoint_url]
    command += ["--yes", "--confirm-cluster", "heroctl"]
    subprocess.run(command, check=True)

    with open_node(site, "new") as node:
        assert node.settings.get("greeting").value == "hello"
        wait(node.backups.run)
    successor = open_node(site, "newer", wait_s=0)
    assert wait(lambda: successor.settings.get_value("greeting", "lost")) == "hello"
