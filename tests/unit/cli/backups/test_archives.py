"""Tests for telling a file from a stored object, and for where that object is looked for."""

import shutil
from unittest.mock import Mock

import pytest

from heroctl_cli.backups.archives import get_archive_name
from heroctl_cli.setup import buckets
from heroctl_core.errors import StorageUnavailable
from tests.harness.paths import VECTORS


@pytest.fixture
def configure(tmp_path, write, monkeypatch):
    """Return a function that selects a server.yaml with one destination."""

    def configure(storage):
        text = f"node: {{data_dir: {tmp_path}/data}}\nbackup: {{storage: [{{{storage}}}]}}\n"
        monkeypatch.setenv("HEROCTL_CONFIG", str(write("server.yaml", text)))

    return configure


def test_existing_file_wins_over_a_destination_with_its_directorys_name(
    cli, configure, tmp_path, monkeypatch
):
    configure(f"type: local, name: near, path: {tmp_path}/unmounted")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "near").mkdir()
    shutil.copy(VECTORS / "good-encrypted.tar.gz", "near/a.tar.gz")
    assert cli("snapshot", "inspect", "near/a.tar.gz").code == 0


def test_report_names_a_stored_object_as_it_was_given():
    assert get_archive_name("s3://backups/a.tar.gz") == "s3://backups/a.tar.gz"


@pytest.mark.parametrize(
    ("settings", "may_change"),
    [
        ("bucket: backups, endpoint_url: 'https://store.test'", False),
        ("bucket: other, endpoint_url: 'https://store.test'", True),
        ("bucket: backups", True),
    ],
)
def test_shell_cannot_replace_the_endpoint_in_server_yaml(
    cli, configure, monkeypatch, settings, may_change
):
    """A copy at the shell's endpoint would hide that the node's bucket has lost the object."""
    configure(f"type: s3, {settings}")
    find_bucket = Mock(side_effect=StorageUnavailable("no request is sent"))
    monkeypatch.setattr(buckets, "find_bucket", find_bucket)
    cli("snapshot", "inspect", "s3://backups/a.tar.gz")
    assert find_bucket.call_args.kwargs["may_change_endpoint"] is may_change
