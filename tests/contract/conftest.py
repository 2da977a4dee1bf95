"""S3 servers shared by the storage tests. Each test uses its own prefix."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.servers.minio_server import Minio, run_minio
from tests.harness.servers.s3_server import S3Server, s3_server
from tests.harness.servers.storage_servers import S3_SERVERS, ceph_gateway


@pytest.fixture(scope="session")
def rclone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with s3_server(tmp_path_factory.mktemp("rclone")) as running:
        yield running


@pytest.fixture(scope="session")
def ceph(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with ceph_gateway(tmp_path_factory.mktemp("ceph")) as running:
        yield running


@pytest.fixture(scope="session")
def minio_running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Minio]:
    """Run one MinIO server for the session. Tests create their own buckets."""
    with run_minio(tmp_path_factory.mktemp("minio")) as running:
        yield running


@pytest.fixture
def minio(minio_running: Minio) -> S3Server:
    return minio_running.server


@pytest.fixture(params=S3_SERVERS)
def server(request: pytest.FixtureRequest) -> S3Server:
    """Return each S3 server in turn, for behavior that must hold on all of them."""
    s3: S3Server = request.getfixturevalue(request.param)
    return s3
