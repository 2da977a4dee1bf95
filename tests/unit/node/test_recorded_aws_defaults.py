"""A node records the AWS settings that boto3 finds, and loads boto3 only for a profile."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from heroctl_core.backup.storage import s3_client
from heroctl_core.config.destinations import parse_destination
from heroctl_core.config.model import Backup
from heroctl_core.node.recorded_aws_defaults import read_aws_defaults, record_aws_defaults

BACKUP = Backup(storage=(parse_destination("s3://backups/prod/"),))


@pytest.mark.parametrize(
    "variables",
    [
        {"AWS_CA_BUNDLE": "ca.pem"},
        {"AWS_ENDPOINT_URL_S3": "https://me:hunter2@s3.test", "AWS_DEFAULT_REGION": "auto"},
        {"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "True"},
    ],
)
def test_variables_are_recorded_without_boto3(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]
) -> None:
    for name in list(os.environ):
        if name.startswith("AWS_") and name != "AWS_EC2_METADATA_DISABLED":
            monkeypatch.delenv(name)
    common = {"HOME": str(tmp_path), "AWS_ENDPOINT_URL": "https://all.test", "AWS_REGION": "eu"}
    for name, value in (common | variables).items():
        monkeypatch.setenv(name, value)
    expected = s3_client.find_aws_defaults()
    monkeypatch.setitem(sys.modules, s3_client.__name__, None)  # Importing it now fails.
    assert record_aws_defaults(BACKUP, tmp_path) == read_aws_defaults(tmp_path) == expected
    assert "hunter2" not in (tmp_path / "aws.json").read_text()
    record_aws_defaults(Backup(), tmp_path)
    assert read_aws_defaults(tmp_path) is None
