"""A node records the AWS settings that boto3 finds, and loads boto3 only for a profile."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from heroctl_core.backup.storage import s3_session
from heroctl_core.config.destinations import parse_destination
from heroctl_core.config.model import Backup
from heroctl_core.errors import Damaged
from heroctl_core.node.recorded_aws_defaults import read_aws_defaults, record_aws_defaults
from heroctl_core.raft.datadir.identity import write_json

BACKUP = Backup(storage=(parse_destination("s3://backups/prod/"),))


@pytest.mark.parametrize(
    "variables",
    [
        {"AWS_CA_BUNDLE": "ca.pem"},
        {"AWS_ENDPOINT_URL_S3": "https://me:hunter2@s3.test", "AWS_DEFAULT_REGION": "auto"},
        {"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "True"},
    ],
)
@pytest.mark.usefixtures("profile")
def test_variables_are_recorded_without_boto3(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]
) -> None:
    common = {"AWS_ENDPOINT_URL": "https://all.test", "AWS_REGION": "eu"}
    for name, value in (common | variables).items():
        monkeypatch.setenv(name, value)
    expected = s3_session.find_aws_defaults()
    monkeypatch.setitem(sys.modules, s3_session.__name__, None)  # Importing it now fails.
    assert record_aws_defaults(BACKUP, tmp_path) == read_aws_defaults(tmp_path) == expected
    assert "hunter2" not in (tmp_path / "aws.json").read_text()
    record_aws_defaults(Backup(), tmp_path)
    assert read_aws_defaults(tmp_path) is None


@pytest.fixture
def profile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the path of an AWS configuration file that is the only source of settings."""
    for name in list(os.environ):
        if name.startswith("AWS_") and name != "AWS_EC2_METADATA_DISABLED":
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    return tmp_path / "config"


def test_endpoint_of_the_profile_is_recorded(tmp_path: Path, profile: Path) -> None:
    profile.write_text("[default]\nendpoint_url = https://profile.test\n")
    assert record_aws_defaults(BACKUP, tmp_path).endpoint_url == "https://profile.test"


def test_variables_are_recorded_if_the_profile_is_invalid(
    tmp_path: Path, profile: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    profile.write_text("region = outside of any section\n")
    monkeypatch.setenv("AWS_ENDPOINT_URL", "https://all.test")
    assert record_aws_defaults(BACKUP, tmp_path).endpoint_url == "https://all.test"


def test_record_with_a_wrong_type_is_damaged(tmp_path: Path) -> None:
    write_json(tmp_path / "aws.json", {"endpoint_url": 1})
    with pytest.raises(Damaged, match="not a record of AWS settings"):
        read_aws_defaults(tmp_path)
