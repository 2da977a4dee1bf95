"""Store generated objects in MinIO with their original dates, which retention reads."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection
from typing import Final
from urllib.parse import urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from benchmarks.helpers.deploy_history import GeneratedObject
from heroctl_core.base.clock import rfc3339
from tests.harness.servers.s3_server import S3Server

_THREADS: Final = 4


def upload_backdated(server: S3Server, prefix: str, objects: Iterator[GeneratedObject]) -> None:
    """Upload all objects below `prefix`, holding only a few in memory."""
    lock = threading.Lock()

    def take_next() -> GeneratedObject | None:
        with lock:
            return next(objects, None)

    def upload_remaining() -> None:
        address = urlsplit(server.endpoint_url).netloc
        with closing(HTTPSConnection(address, context=server.client_tls())) as connection:
            while generated := take_next():
                _upload(connection, server, prefix, generated)

    with ThreadPoolExecutor(_THREADS) as pool:
        for worker in [pool.submit(upload_remaining) for _ in range(_THREADS)]:
            worker.result()


def _upload(
    connection: HTTPSConnection, server: S3Server, prefix: str, generated: GeneratedObject
) -> None:
    path = f"/{server.bucket}/{prefix}{generated.name}"
    headers = {f"x-amz-meta-{name}": value for name, value in generated.metadata.items()}
    headers["x-minio-source-mtime"] = rfc3339(generated.modified_ms)
    request = AWSRequest("PUT", server.endpoint_url + path, headers, generated.content)
    credentials = Credentials(server.access_key_id, server.secret_access_key)
    S3SigV4Auth(credentials, "s3", "us-east-1").add_auth(request)
    connection.request("PUT", path, generated.content, dict(request.headers))
    response = connection.getresponse()
    body = response.read()
    assert response.status == HTTPStatus.OK, body
