"""A store that rejects the region in AWS_REGION gets requests for us-east-1 instead."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.backup.storage.s3_upload import PART_BYTES
from heroctl_core.errors import ObjectMissing, PermissionMissing, StorageDenied
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.servers.s3_server import S3Server

pytestmark = pytest.mark.process

INVALID_REGION = Fault(status=400, code="InvalidRegionName")
WRONG_SIGNATURE = Fault(status=403, code="SignatureDoesNotMatch")


@pytest.fixture
def proxy(rclone: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Faults]:
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "absent"))
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.delenv("AWS_DEFAULT_REGION", raising=False)
    monkeypatch.delenv("AWS_PROFILE", raising=False)
    with s3_faults(rclone) as running:
        for name, value in running.server.build_environment().items():
            monkeypatch.setenv(name, value)
        running.region_faults = {"eu-west-1": INVALID_REGION}
        yield running


def open_bucket(proxy: S3Faults, region: str | None = None) -> S3Storage:
    config = replace(proxy.server.storage(prefix="regions/"), endpoint_url=None, region=region)
    return S3Storage(config, S3RetryPolicy(waits_s=(), retries_early=True))


@pytest.mark.parametrize(
    "rejection",
    [INVALID_REGION, Fault(status=400, code="AuthorizationHeaderMalformed"), WRONG_SIGNATURE],
    ids=lambda fault: fault.code,
)
def test_rejected_region_costs_one_request(proxy: S3Faults, rejection: Fault) -> None:
    proxy.region_faults = {"eu-west-1": rejection}
    storage = open_bucket(proxy)
    storage.put_bytes("small", b"data")
    assert storage.read_start("small", 4) == b"data"
    assert [request.split()[0] for request in proxy.requests] == ["PUT", "PUT", "GET"]


@pytest.mark.parametrize("rejection", [INVALID_REGION, WRONG_SIGNATURE], ids=["400", "403"])
def test_first_request_may_be_a_head(proxy: S3Faults, rejection: Fault) -> None:
    proxy.region_faults = {"eu-west-1": rejection}
    with pytest.raises(ObjectMissing):
        open_bucket(proxy).head("absent")


def test_concurrent_parts_fall_back(proxy: S3Faults, tmp_path: Path) -> None:
    """With early retries, the parts are the first requests of their client."""
    (tmp_path / "large").write_bytes(bytes(PART_BYTES + 1))
    storage = open_bucket(proxy)
    sent: list[int] = []
    storage.put("large", tmp_path / "large", {}, sent.append)
    assert storage.head("large").size_bytes == sum(sent) == PART_BYTES + 1


def test_region_from_another_source_is_never_replaced(
    proxy: S3Faults, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(StorageDenied, match="InvalidRegionName"):
        open_bucket(proxy, "eu-west-1").put_bytes("small", b"data")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
    with pytest.raises(StorageDenied, match="InvalidRegionName"):
        open_bucket(proxy).put_bytes("small", b"data")


@pytest.mark.parametrize(
    ("right", "wrong"), [("eu-west-1", "us-east-1"), ("us-east-1", "eu-west-1")]
)
def test_wrong_secret_is_reported_and_does_not_decide_the_region(
    proxy: S3Faults, right: str, wrong: str
) -> None:
    proxy.region_faults = {right: WRONG_SIGNATURE, wrong: INVALID_REGION}
    storage = open_bucket(proxy)
    with pytest.raises(StorageDenied, match="secret access key does not match"):
        storage.put_bytes("small", b"data")
    del proxy.region_faults[right]
    storage.put_bytes("small", b"data")


def test_write_only_key_causes_no_further_requests(proxy: S3Faults) -> None:
    proxy.region_faults = {}
    proxy.plan_fault("HEAD|GET", Fault(status=403, code="AccessDenied"), times=9)
    storage = open_bucket(proxy)
    storage.put_bytes("small", b"data")
    with pytest.raises(PermissionMissing):
        storage.head("small")
    assert [request.split()[0] for request in proxy.requests] == ["PUT", "HEAD", "GET"]
