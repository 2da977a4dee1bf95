"""A real MinIO over TLS, for testing versioning, object locks, quotas and restricted keys.

`scripts/test --system` installs it from conda-forge into the project directory.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import boto3
import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError, EndpointConnectionError

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config import model
from heroctl_core.crypto import pki

from ..polling import wait
from .s3_server import S3Server

PROGRAM: Final = Path(__file__).parents[3] / ".run" / "minio" / "bin" / "minio"
_START_S: Final = 60
_REGION: Final = "us-east-1"


@dataclass(frozen=True, slots=True)
class Role:
    """Credentials that a policy restricts, as AWS environment variables."""

    environment: Mapping[str, str]

    def set_environment(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Put the credentials into the environment for the duration of a test."""
        for name, value in self.environment.items():
            monkeypatch.setenv(name, value)

    def storage(self, storage: model.Storage) -> model.Storage:
        """Return the destination without credentials, so that it uses the environment."""
        return replace(storage, access_key_id=None, secret_access_key=None)


@dataclass(slots=True)
class Minio:
    """A MinIO process. `server` holds the connection details and the first bucket."""

    server: S3Server
    _ports: Sequence[int] = field(default_factory=lambda: find_free_ports(2))
    _process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server with its existing data and wait until it responds."""
        directory = self.server.ca_file.parent
        port, console_port = self._ports
        command = [PROGRAM, "server", "--quiet", f"--certs-dir={directory / 'certs'}"]
        host = urlsplit(self.server.endpoint_url).hostname
        command += [f"--address={host}:{port}", f"--console-address=127.0.0.1:{console_port}"]
        settings = {
            "HOME": str(directory),
            "MINIO_BROWSER": "off",
            "MINIO_ROOT_USER": self.server.access_key_id,
            "MINIO_ROOT_PASSWORD": self.server.secret_access_key,
        }
        with (directory / "minio.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*map(str, command), str(self.server.directory)],
                env={"PATH": os.environ["PATH"], **settings},
                stdout=log,
                stderr=log,
            )
        wait(self._is_responding, _START_S)

    def _is_responding(self) -> bool:
        try:
            self.client().list_buckets()
        except (EndpointConnectionError, ClientError):
            log = self.server.ca_file.with_name("minio.log")
            assert self._process is None or self._process.poll() is None, log.read_text()
            return False
        return True

    def kill(self) -> None:
        """Kill the server immediately."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    @contextmanager
    def pause(self) -> Iterator[None]:
        """Stop the server for the block, so that requests wait for it."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def client(self, service: str = "s3") -> Any:
        """Return a boto3 client with all permissions."""
        return boto3.client(
            service,
            endpoint_url=self.server.endpoint_url,
            region_name=_REGION,
            verify=str(self.server.ca_file),
            aws_access_key_id=self.server.access_key_id,
            aws_secret_access_key=self.server.secret_access_key,
            config=Config(retries={"total_max_attempts": 1}, connect_timeout=5),
        )

    def create_bucket(self, name: str, *, versions: bool = False, lock_days: int = 0) -> S3Server:
        """Create a bucket and return its connection details. Object lock implies versioning."""
        client = self.client()
        client.create_bucket(Bucket=name, ObjectLockEnabledForBucket=lock_days > 0)
        if versions:
            client.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        if lock_days:
            rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": lock_days}}
            client.put_object_lock_configuration(
                Bucket=name,
                ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule},
            )
        return replace(self.server, bucket=name)

    def create_role(self, bucket: str, prefix: str, permissions: Sequence[str]) -> Role:
        """Create credentials with the given permissions on one prefix of a bucket."""
        arn = f"arn:aws:s3:::{bucket}"

        def build_allow_statements(
            chosen: list[str], resource: str, **more: object
        ) -> list[dict[str, object]]:
            statement = {"Effect": "Allow", "Action": chosen, "Resource": [resource], **more}
            return [statement] if chosen else []

        list_actions = [action for action in permissions if action.startswith("s3:List")]
        bucket_actions = [action for action in permissions if action.startswith("s3:GetBucket")]
        object_actions = [
            action for action in permissions if action not in (*list_actions, *bucket_actions)
        ]
        below = {"StringLike": {"s3:prefix": [f"{prefix}*"]}}
        statements = build_allow_statements(
            object_actions, f"{arn}/{prefix}*"
        ) + build_allow_statements(bucket_actions, arn)
        statements += build_allow_statements(list_actions, arn, Condition=below)
        policy = {"Version": "2012-10-17", "Statement": statements}
        credentials = self.client("sts").assume_role(
            RoleArn="arn:aws:iam::tests:role", RoleSessionName="tests", Policy=json.dumps(policy)
        )["Credentials"]
        return Role(
            {
                "AWS_ACCESS_KEY_ID": credentials["AccessKeyId"],
                "AWS_SECRET_ACCESS_KEY": credentials["SecretAccessKey"],
                "AWS_SESSION_TOKEN": credentials["SessionToken"],
            }
        )

    def set_quota(self, bucket: str, size_bytes: int) -> None:
        """Set a hard size limit on a bucket."""
        url = f"{self.server.endpoint_url}/minio/admin/v3/set-bucket-quota?bucket={bucket}"
        body = json.dumps({"quota": size_bytes, "size": size_bytes, "quotatype": "hard"}).encode()
        host = self.server.endpoint_url.removeprefix("https://")
        request = AWSRequest("PUT", url, data=body, headers={"Host": host})
        keys = Credentials(self.server.access_key_id, self.server.secret_access_key)
        S3SigV4Auth(keys, "s3", _REGION).add_auth(request)
        signed_request = urllib.request.Request(url, body, dict(request.headers), method="PUT")
        with urllib.request.urlopen(signed_request, context=self.server.client_tls()):
            pass


@contextmanager
def run_minio(directory: Path, host: str = "127.0.0.1") -> Iterator[Minio]:
    """Run a server with an empty bucket on a free local port. It starts in about a second."""
    assert PROGRAM.exists(), "MinIO is missing: scripts/test --system installs it"
    pki.create_ca(directory, "minio")
    issued = pki.issue_certificate(directory, "s3", addresses=[host])
    (directory / "certs").mkdir()
    (directory / "objects").mkdir()
    shutil.copy(issued.cert_file, directory / "certs" / "public.crt")
    shutil.copy(issued.key_file, directory / "certs" / "private.key")
    ports = find_free_ports(2)
    address = f"https://{host}:{ports[0]}"
    running = Minio(S3Server(address, directory / "ca.crt", directory / "objects"), ports)
    try:
        running.start()
        running.create_bucket(running.server.bucket)
        yield running
    finally:
        running.kill()
