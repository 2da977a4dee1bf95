"""The S3 servers for storage tests: rclone, MinIO and Ceph's RADOS Gateway.

rclone is always used, and MinIO with `scripts/test --system`. The gateway takes ten seconds to
start and needs four Debian packages, so only `scripts/test --ceph` uses it. It keeps everything in
memory.
"""

from __future__ import annotations

import subprocess
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import DEVNULL
from typing import Final

import boto3
import pytest
from botocore.config import Config

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto import pki
from tests.harness.servers.s3_server import S3Server

MINIO: Final = pytest.param("minio", marks=pytest.mark.system)
S3_SERVERS: Final = [  # These are fixture names.
    pytest.param("rclone", marks=pytest.mark.process),
    MINIO,
    pytest.param("ceph", marks=pytest.mark.ceph),
]
START_S: Final = 60
_ATTEMPTS: Final = 20  # The first request is retried with backoff while the gateway starts.
_CONF: Final = """\
[global]
fsid = {fsid}
mon_host = [v1:127.0.0.1:{mon_port}]
mon_initial_members = a
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
osd_pool_default_size = 1
osd_pool_default_min_size = 1
osd_pool_default_pg_num = 1
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0
mon_allow_pool_size_one = true
mon_data_avail_crit = 1
ms_bind_msgr2 = false
osd_objectstore = memstore
memstore_device_bytes = 2147483648
run_dir = {folder}
admin_socket = {folder}/$name.$pid.asok
log_file = {folder}/$name.log
keyring = {folder}/keyring
mon_data = {folder}/mon
osd_data = {folder}/osd
rgw_frontends = beast ssl_endpoint=127.0.0.1:{port} ssl_certificate={cert} ssl_private_key={key}
"""


@contextmanager
def ceph_gateway(folder: Path) -> Iterator[S3Server]:
    """Run an in-memory RADOS Gateway with an empty bucket."""
    pki.create_ca(folder, "ceph")
    issued = pki.issue_certificate(folder, "s3", addresses=["127.0.0.1"])
    port, mon_port = find_free_ports(2)
    (folder / "mon").mkdir()
    (folder / "osd").mkdir()
    config = folder / "ceph.conf"
    config.write_text(
        _CONF.format(
            folder=folder,
            fsid=uuid.uuid4(),
            port=port,
            mon_port=mon_port,
            cert=issued.cert_file,
            key=issued.key_file,
        )
    )
    server = S3Server(f"https://127.0.0.1:{port}", folder / "ca.crt", folder)
    with ExitStack() as running:

        def run(*command: object) -> None:
            subprocess.run([*map(str, command)], check=True, capture_output=True, timeout=START_S)

        def start(*command: str) -> None:
            process = subprocess.Popen(
                [command[0], "-c", config, "-f", *command[1:]], stderr=DEVNULL
            )
            running.callback(process.wait)
            running.callback(process.kill)

        keyring = folder / "keyring"
        monmap = folder / "monmap"
        run("ceph-authtool", "-C", keyring, "--gen-key", "-n", "mon.", "--cap", "mon", "allow *")
        run("ceph-authtool", keyring, "--gen-key", "-n", "client.admin", "--cap", "mon", "allow *")
        run("monmaptool", "--create", "--addv", "a", f"[v1:127.0.0.1:{mon_port}]", monmap)
        run("ceph-mon", "-c", config, "--mkfs", "-i", "a", "--monmap", monmap, "--keyring", keyring)
        start("ceph-mon", "-i", "a")
        run("ceph-osd", "-c", config, "-i", "0", "--mkfs")
        run("ceph", "-c", config, "osd", "new", (folder / "osd" / "fsid").read_text().strip())
        start("ceph-osd", "-i", "0")
        user = ("--uid=tests", "--display-name=tests", f"--access-key={server.access_key_id}")
        secret = f"--secret-key={server.secret_access_key}"
        run("radosgw-admin", "-c", config, "user", "create", *user, secret)
        start("radosgw", "-n", "client.admin")
        _make_bucket(server)
        yield server


def _make_bucket(server: S3Server) -> None:
    """Create a bucket with object lock enabled, which is possible only at creation.

    Objects are not locked by default.
    """
    client = boto3.client(
        "s3",
        endpoint_url=server.endpoint_url,
        region_name="default",
        verify=str(server.ca_file),
        aws_access_key_id=server.access_key_id,
        aws_secret_access_key=server.secret_access_key,
        config=Config(retries={"mode": "standard", "total_max_attempts": _ATTEMPTS}),
    )
    client.create_bucket(Bucket=server.bucket, ObjectLockEnabledForBucket=True)
