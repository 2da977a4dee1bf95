"""A real S3 server over TLS for tests, with an authority of its own: rclone, on a folder."""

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
    """What a client must know. The objects of `bucket` are plain files in `folder`."""

    endpoint_url: str
    ca_file: Path
    folder: Path
    bucket: str = _BUCKET
    access_key_id: str = _KEY[0]
    secret_access_key: str = _KEY[1]

    def storage(self, name: str = "far", prefix: str = "prod/") -> model.Storage:
        """The entry of `backup.storage` for it."""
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

    def client_tls(self) -> ssl.SSLContext:
        """For a client that trusts its authority, and nobody else's."""
        return ssl.create_default_context(cafile=self.ca_file)

    def entry(self, name: str = "far", prefix: str = "prod/") -> str:
        """The same as server.yaml has it, on one line."""
        return (
            f"{{type: s3, name: {name}, bucket: {self.bucket}, prefix: {prefix}, "
            f"endpoint_url: '{self.endpoint_url}', ca_file: {self.ca_file}, "
            f"access_key_id: {self.access_key_id}, secret_access_key: {self.secret_access_key}}}"
        )


@contextmanager
def s3_server(folder: Path, *, now: datetime | None = None) -> Iterator[S3Server]:
    """A server on a free port of this machine, whose files are in `folder`; it starts in 0.1 s. Its
    certificate is of `now`."""
    pki.create_ca(folder, "tests")
    issued = pki.issue_certificate(folder, "s3", addresses=["127.0.0.1"], now=now)
    objects = folder / "buckets" / _BUCKET
    objects.mkdir(parents=True)
    rclone = shutil.which("rclone", path=Path(sys.executable).parent) or "rclone"
    command = [rclone, "--config=", "serve", "s3", str(objects.parent), "--addr=127.0.0.1:0"]
    command += ["--dir-cache-time=1ms"]  # a file that a test puts there is seen; 0 spins
    command += [f"--cert={issued.cert_file}", f"--key={issued.key_file}"]
    command += [f"--auth-key={','.join(_KEY)}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        try:
            started = process.stderr.readline()
            found = _ADDRESS.search(started)
            assert found, f"rclone did not start: {started}"
            threading.Thread(target=process.stderr.read, daemon=True).start()  # never block it
            yield S3Server(found[0], folder / "ca.crt", objects)
        finally:
            process.kill()
