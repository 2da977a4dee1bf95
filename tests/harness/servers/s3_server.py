"""A real S3 server for tests: rclone serving a directory over TLS with its own CA."""

from __future__ import annotations

import re
import shutil
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Final

from heroctl_core.config import model
from heroctl_core.crypto import pki

_ADDRESS: Final = re.compile(r"https://[^/]+")
_BUCKET: Final = "backups"
_KEY: Final = ("AKIAEXAMPLE", "not-a-real-secret")


@dataclass(frozen=True, slots=True)
class S3Server:
    """The connection details of a server. The objects of `bucket` are files in `directory`."""

    endpoint_url: str
    ca_file: Path
    directory: Path
    bucket: str = _BUCKET
    access_key_id: str = _KEY[0]
    secret_access_key: str = _KEY[1]

    def storage(self, name: str = "far", prefix: str = "prod/") -> model.Storage:
        """Return the `backup.storage` entry for this server."""
        return model.Storage(
            "s3",
            name,
            bucket=self.bucket,
            prefix=prefix,
            access_key_id=self.access_key_id,
            secret_access_key=model.Secret(self.secret_access_key),
            endpoint_url=self.endpoint_url,
            ca_file=self.ca_file,
        )

    def build_environment(self) -> dict[str, str]:
        """Return the AWS variables that lead an `s3://` URL to this server, and to no other."""
        return {
            "AWS_ENDPOINT_URL_S3": self.endpoint_url,
            "AWS_CA_BUNDLE": str(self.ca_file),
            "AWS_ACCESS_KEY_ID": self.access_key_id,
            "AWS_SECRET_ACCESS_KEY": self.secret_access_key,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
        }

    def client_tls(self) -> ssl.SSLContext:
        """Return a client TLS context that trusts only this server's CA."""
        return ssl.create_default_context(cafile=self.ca_file)

    def format_yaml_entry(self, name: str = "far", prefix: str = "prod/") -> str:
        """Return the `backup.storage` entry for this server as one line of YAML."""
        return (
            f"{{type: s3, name: {name}, bucket: {self.bucket}, prefix: {prefix}, "
            f"endpoint_url: '{self.endpoint_url}', ca_file: {self.ca_file}, "
            f"access_key_id: {self.access_key_id}, secret_access_key: {self.secret_access_key}}}"
        )


@contextmanager
def s3_server(directory: Path, *options: str, now: datetime | None = None) -> Iterator[S3Server]:
    """Run a server on a free local port, with its files in `directory`.

    It starts in about 0.1 s. Its certificate is issued at `now`. `options` are passed to rclone.
    """
    pki.create_ca(directory, "tests")
    issued = pki.issue_certificate(directory, "s3", addresses=["127.0.0.1"], now=now)
    objects = directory / "buckets" / _BUCKET
    objects.mkdir(parents=True)
    rclone = shutil.which("rclone", path=Path(sys.executable).parent) or "rclone"
    command = [rclone, "--config=", "serve", "s3", str(objects.parent), "--addr=127.0.0.1:0"]
    # Files that a test adds must be visible immediately, but 0 causes a busy loop.
    command += ["--dir-cache-time=1ms"]
    command += [f"--cert={issued.cert_file}", f"--key={issued.key_file}"]
    command += [f"--auth-key={','.join(_KEY)}", *options]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        try:
            started = process.stderr.readline()
            match = _ADDRESS.search(started)
            assert match, f"rclone did not start: {started}"
            # Drain stderr so that rclone never blocks on it.
            threading.Thread(target=process.stderr.read, daemon=True).start()
            yield S3Server(match[0], directory / "ca.crt", objects)
        finally:
            process.kill()


def make_storage_settings(server: S3Server) -> dict[str, str]:
    """Return the storage settings that reach `server`."""
    return {
        "bucket": server.bucket,
        "access_key_id": server.access_key_id,
        "secret_access_key": server.secret_access_key,
        "endpoint_url": server.endpoint_url,
        "ca_file": str(server.ca_file),
    }
