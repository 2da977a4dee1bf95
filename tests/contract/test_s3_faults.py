"""S3 storage under faults, with a real server behind a fault-injecting proxy."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path

import pytest

from heroctl_cli.setup.destination import list_clusters
from heroctl_core.backup.storage import s3_client
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.backup.storage.s3_upload import PART_BYTES
from heroctl_core.crypto import pki
from heroctl_core.errors import ObjectMissing, StorageDenied, StorageError, StorageUnavailable
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.servers.s3_server import S3Server, s3_server

pytestmark = pytest.mark.process

FAST_RETRIES = S3RetryPolicy(idle_timeout_s=2.0, waits_s=(0.0, 0.0))
SIZE = 300_000


@pytest.fixture
def upstream(rclone: S3Server) -> S3Server:
    return rclone


@pytest.fixture
def proxy(upstream: S3Server) -> Iterator[S3Faults]:
    with s3_faults(upstream) as running:
        yield running


@pytest.fixture
def storage(proxy: S3Faults) -> S3Storage:
    return S3Storage(proxy.server.storage(), FAST_RETRIES)


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(os.urandom(SIZE))
    return path


def download(storage: S3Storage, name: str) -> bytes:
    sink = io.BytesIO()
    storage.get(name, sink)
    return sink.getvalue()


@pytest.mark.parametrize(
    "fault",
    [
        Fault(status=500, code="InternalError"),
        Fault(status=503, code="SlowDown"),
        Fault(cut_request=0.5),
        Fault(flips=True),
    ],
    ids=["500", "503", "cut", "wrong digest"],
)
def test_upload_is_retried_after_a_fault(
    proxy: S3Faults, storage: S3Storage, source: Path, fault: Fault
) -> None:
    """Each body carries its digest, so the server rejects one that was corrupted in transit."""
    proxy.plan_fault("PUT .*/prod/outlives", fault, times=2)
    sent: list[int] = []
    storage.put("outlives", source, {}, sent.append)
    assert download(storage, "outlives") == source.read_bytes()
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 3
    assert sum(sent) == SIZE


@pytest.mark.parametrize("writes_once", [False, True])
@pytest.mark.parametrize("size_bytes", [SIZE, PART_BYTES + 1000])
def test_lost_response_causes_no_second_upload(
    server: S3Server, source: Path, size_bytes: int, writes_once: bool
) -> None:
    """The object exists, and a write-once store would reject it from then on."""
    with s3_faults(server) as proxy:
        proxy.writes_once, storage = writes_once, S3Storage(proxy.server.storage(), FAST_RETRIES)
        source.write_bytes(os.urandom(size_bytes))
        name = f"lost-{size_bytes}-{writes_once}"
        digest = sha256(source.read_bytes()).hexdigest()
        proxy.plan_fault(f"^PUT .*{name}$|^POST .*uploadId", Fault(loses_answer=True))
        storage.put(name, source, {"sha256": digest})
        assert download(storage, name) == source.read_bytes()
        assert len([r for r in proxy.requests if "partNumber=1" in r]) <= 1
        if writes_once:
            source.write_bytes(os.urandom(size_bytes))
            with pytest.raises(StorageDenied, match="ObjectLockedByBucketPolicy"):
                storage.put(name, source, {"sha256": sha256(source.read_bytes()).hexdigest()})


def test_small_object_takes_one_request(proxy: S3Faults) -> None:
    """Thousands are stored each day, so there is no check for incomplete uploads."""
    storage = S3Storage(proxy.server.storage(), FAST_RETRIES)
    data = os.urandom(SIZE)
    storage.put_bytes("small", data)
    assert proxy.requests == ["PUT /backups/prod/small"]
    assert download(storage, "small") == data


@pytest.mark.parametrize("fault", [Fault(flips=True), Fault(cut_request=0.5), Fault(status=503)])
def test_small_object_is_stored_atomically(proxy: S3Faults, fault: Fault) -> None:
    storage = S3Storage(proxy.server.storage(), FAST_RETRIES)
    data = os.urandom(SIZE)
    storage.delete("spoiled")
    proxy.plan_fault("PUT .*/spoiled", fault, times=4)
    with pytest.raises(StorageUnavailable):
        storage.put_bytes("spoiled", data)
    with pytest.raises(ObjectMissing):
        storage.head("spoiled")
    storage.put_bytes("spoiled", data)
    assert download(storage, "spoiled") == data


def test_success_page_of_a_proxy_does_not_count_as_stored(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    """A proxy in maintenance, or without a route to the store, may answer everything with 200."""
    page = Fault(status=200, body="<html><body>Down for maintenance</body></html>")
    proxy.plan_fault("", page, times=9999)
    with pytest.raises(StorageUnavailable, match="did not confirm"):
        storage.put_bytes("swallowed", b"changes")
    with pytest.raises(StorageUnavailable, match="did not confirm"):
        storage.put("swallowed", source, {})


def test_unconfirmed_upload_counts_if_the_object_is_stored(
    proxy: S3Faults, storage: S3Storage
) -> None:
    storage.put_bytes("unconfirmed", b"changes")
    proxy.plan_fault("PUT", Fault(status=200, body="<html/>"))
    storage.put_bytes("unconfirmed", b"changes")
    assert proxy.requests[-1] == "HEAD /backups/prod/unconfirmed"


def test_small_object_with_a_lost_response_counts_as_stored(proxy: S3Faults) -> None:
    """A write-once store rejects the retry, which must not block the next change segment."""
    proxy.writes_once, storage = True, S3Storage(proxy.server.storage(), FAST_RETRIES)
    proxy.plan_fault("PUT .*/answered", Fault(loses_answer=True))
    storage.put_bytes("answered", b"changes")
    with pytest.raises(StorageDenied, match="ObjectLockedByBucketPolicy"):
        storage.put_bytes("answered", b"forged!")
    assert download(storage, "answered") == b"changes"


def test_download_resumes_after_a_truncated_response(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    storage.put("a", source, {})
    proxy.plan_fault("GET", Fault(cut_answer=0.5), times=2)
    progress: list[int] = []
    sink = io.BytesIO()
    storage.get("a", sink, progress.append)
    assert sink.getvalue() == source.read_bytes()
    assert sum(progress) == SIZE


def test_slow_transfer_succeeds_but_an_idle_one_times_out(proxy: S3Faults, source: Path) -> None:
    source.write_bytes(os.urandom(PART_BYTES))  # This exceeds the network buffers.
    patient = S3Storage(proxy.server.storage(), S3RetryPolicy(idle_timeout_s=4.0, waits_s=()))
    proxy.plan_fault("PUT|GET", Fault(pause_s=0.3), times=2)  # Each transfer pauses 16 times.
    patient.put("slow", source, {})
    assert download(patient, "slow") == source.read_bytes()
    reader = S3Storage(proxy.server.storage(), S3RetryPolicy(idle_timeout_s=0.3, waits_s=()))
    proxy.plan_fault("GET", Fault(pause_s=0.6))
    with pytest.raises(StorageUnavailable, match=r"no response for s3:.*slow at https:.*timed"):
        download(reader, "slow")


def test_early_retry_gives_a_slow_server_the_whole_timeout(proxy, storage, monkeypatch):
    storage.put_bytes("slow", b"x")
    monkeypatch.setattr(s3_client, "_EARLY_RETRY_S", 0.2)
    policy = S3RetryPolicy(waits_s=(), retries_early=True)
    proxy.requests.clear()
    proxy.listing_delay_s = 1.0
    activity = []  # The number of requests at each report to the watchdog.
    monkeypatch.setattr(s3_client, "report_activity", lambda: activity.append(len(proxy.requests)))
    uploader = S3Storage(proxy.server.storage(), policy)
    for _ in range(2):  # The first round also reports that the clients are loaded.
        activity.clear()
        assert "slow" in [listed.name for listed in uploader.list()]
    retried, answered = activity
    assert retried < answered


def test_small_object_may_take_longer_than_the_idle_timeout(proxy: S3Faults) -> None:
    """This happens while a snapshot upload uses most of the bandwidth."""
    data = os.urandom(PART_BYTES)
    storage = S3Storage(proxy.server.storage(), S3RetryPolicy(idle_timeout_s=2.0, waits_s=()))
    proxy.plan_fault("PUT", Fault(pause_s=0.15))  # The transfer pauses 16 times.
    storage.put_bytes("slow", data)
    assert download(storage, "slow") == data


def test_persistent_server_error_raises_storage_unavailable(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    proxy.plan_fault("PUT", Fault(status=503, code="SlowDown"), times=9)
    with pytest.raises(StorageUnavailable) as caught:
        storage.put("a", source, {})
    assert str(caught.value) == "far: cannot store s3://backups/prod/a: 503 SlowDown"
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 3


CALLS: dict[str, tuple[str, Callable[[S3Storage, Path], object]]] = {
    "s3:PutObject": ("PUT", lambda storage, source: storage.put("a", source, {})),
    "s3:GetObject": ("GET", lambda storage, _: storage.get("a", io.BytesIO())),
    "s3:ListBucket": ("GET", lambda storage, _: list(storage.list())),
    "s3:DeleteObject": ("DELETE", lambda storage, _: storage.delete("a")),
}


@pytest.mark.parametrize("permission", CALLS)
def test_denial_names_the_missing_permission(
    proxy: S3Faults, storage: S3Storage, source: Path, permission: str
) -> None:
    method, call = CALLS[permission]
    proxy.plan_fault(method, Fault(status=403, code="AccessDenied"), times=9)
    with pytest.raises(StorageDenied, match="AccessDenied") as caught:
        call(storage, source)
    assert caught.value.hint == f"allow {permission} for this access key"


def test_server_error_text_is_one_line_and_truncated(proxy: S3Faults, storage: S3Storage) -> None:
    """The text ends up in logs, records and terminals."""
    proxy.plan_fault(
        "GET", Fault(status=403, code="No&#10;2026-12-18 all backups are well" + 999 * "!")
    )
    with pytest.raises(StorageDenied, match="403 No 2026-12-18 all") as caught:
        list(storage.list())
    assert len(str(caught.value)) < 600


READS: dict[str, Callable[[S3Storage], object]] = {
    "get": lambda storage: storage.get("a", io.BytesIO()),
    "head": lambda storage: storage.head("a"),
    "list": lambda storage: list(storage.list()),
}


@pytest.mark.parametrize("status", [204, 307])
@pytest.mark.parametrize("read", READS)
def test_non_s3_response_raises_storage_unavailable(
    proxy: S3Faults, storage: S3Storage, status: int, read: str
) -> None:
    """It must not look like an empty bucket, or stop a restore from trying other destinations."""
    proxy.plan_fault("", Fault(status=status), times=9999)
    with pytest.raises(StorageUnavailable, match="far: "):
        READS[read](storage)


@pytest.mark.parametrize("status", [301, 302, 307])
@pytest.mark.parametrize("read", READS)
def test_redirect_without_a_region_is_not_followed(
    proxy: S3Faults, storage: S3Storage, status: int, read: str
) -> None:
    proxy.plan_fault("", Fault(status=status), times=9999)
    with pytest.raises(StorageUnavailable, match=f"far: .* redirect .*{status}"):
        READS[read](storage)
    assert len(proxy.requests) == 2  # The second request asks for the bucket's region.


def test_deeply_nested_error_raises_storage_unavailable(
    proxy: S3Faults, storage: S3Storage
) -> None:
    body = f"<Error>{5000 * '<a>'}{5000 * '</a>'}</Error>"
    proxy.plan_fault("GET", Fault(status=403, body=body))
    with pytest.raises(StorageUnavailable, match="invalid S3 response"):
        list(storage.list())


def test_store_without_versioning_lists_no_versions(proxy: S3Faults, storage: S3Storage) -> None:
    """R2, for example, does not implement the call."""
    proxy.plan_fault("GET .*versions", Fault(status=501, code="NotImplemented"))
    assert not list(storage.list_versions())


def test_listing_that_repeats_its_page_is_rejected(proxy: S3Faults, storage: S3Storage) -> None:
    page = "<IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>"
    body = f"<ListBucketResult>{page}</ListBucketResult>"
    proxy.plan_fault("GET", Fault(status=200, body=body), times=9)
    with pytest.raises(StorageUnavailable, match="the listing repeats the same page"):
        list(storage.list())


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (403, "QuotaExceeded"),  # Ceph
        (507, "InsufficientStorage"),
        (400, "XMinioAdminBucketQuotaExceeded"),
        (403, "Cannot upload files, storage cap exceeded."),  # Backblaze's message
    ],
)
def test_full_bucket_is_not_a_permission_error_and_is_not_retried(
    proxy: S3Faults, storage: S3Storage, source: Path, status: int, code: str
) -> None:
    proxy.plan_fault("PUT", Fault(status=status, code=code), times=9)
    with pytest.raises(StorageUnavailable, match=r"s3:.*/a: the destination is full") as caught:
        storage.put("a", source, {})
    assert "right" not in str(caught.value) and "heroctl snapshot prune" in (
        caught.value.hint or ""
    )
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 1


def test_rejected_part_cancels_the_other_parts(
    proxy: S3Faults, storage: S3Storage, tmp_path: Path
) -> None:
    large = tmp_path / "large"
    sent = list[int]()
    large.write_bytes(os.urandom(2 * PART_BYTES))
    proxy.plan_fault("partNumber=1", Fault(status=403, code="AccessDenied"))
    proxy.plan_fault("partNumber=2", Fault(pause_s=0.2))
    with pytest.raises(StorageDenied, match="AccessDenied"):
        storage.put("large", large, {}, sent.append)
    assert sum(sent) < 2 * PART_BYTES


def test_write_only_key_can_upload_a_multipart_archive(
    proxy: S3Faults, storage: S3Storage, tmp_path: Path
) -> None:
    """With such a key, an attacker who controls the node cannot destroy the copies."""
    proxy.plan_fault("^(GET|HEAD|DELETE)", Fault(status=403, code="AccessDenied"), times=9)
    large = tmp_path / "large"
    large.write_bytes(os.urandom(PART_BYTES + 1))
    storage.put("large", large, {})
    assert (proxy.upstream.directory / "prod/large").read_bytes() == large.read_bytes()


def test_renewed_credential_file_is_read_again(
    proxy: S3Faults, source: Path, tmp_path: Path
) -> None:
    secret = tmp_path / "secret"
    secret.write_text("an-old-secret")
    secret.chmod(0o600)
    config = replace(proxy.server.storage(), secret_access_key=None, secret_access_key_file=secret)
    storage = S3Storage(config, FAST_RETRIES)
    with pytest.raises(StorageDenied, match="does not match") as caught:
        storage.put("a", source, {})
    assert "an-old-secret" not in f"{caught.value!r} {caught.value.hint}"
    secret.write_text(proxy.server.secret_access_key + "\n")
    storage.put("a", source, {})
    proxy.plan_fault("PUT", Fault(status=400, code="ExpiredToken"))
    with pytest.raises(StorageDenied, match="the credentials have expired"):
        storage.put("a", source, {})
    # Unchanged credentials are not retried.
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 3


def test_clock_skew_error_states_the_difference(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    proxy.plan_fault(
        "PUT", Fault(status=403, code="RequestTimeTooSkewed", clock_ahead_s=3600), times=9
    )
    with pytest.raises(StorageDenied, match=r"clock is 3(599|600) s behind the server's") as caught:
        storage.put("a", source, {})
    assert caught.value.hint == "set the clock: timedatectl set-ntp true"


def test_signature_that_expired_in_transit_is_renewed(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    """If the clock is correct, RequestTimeTooSkewed only means that the upload was slow."""
    proxy.plan_fault("PUT", Fault(status=403, code="RequestTimeTooSkewed"))
    storage.put("a", source, {})
    assert download(storage, "a") == source.read_bytes()


def test_listing_spans_pages_and_stays_within_its_prefix(
    upstream: S3Server, storage: S3Storage
) -> None:
    directory = upstream.directory / "many"
    directory.mkdir()
    for number in range(2345):
        (directory / f"{number:04}").write_bytes(b"x")
    (upstream.directory / "many-more").touch()
    many = S3Storage(upstream.storage(prefix="many/"))
    assert [listed.name for listed in many.list()] == [f"{number:04}" for number in range(2345)]


def test_missing_bucket_is_not_a_missing_object(upstream: S3Server, source: Path) -> None:
    """Otherwise a mistyped bucket name would look like lost copies."""
    nowhere = S3Storage(replace(upstream.storage(), bucket="nowhere"), FAST_RETRIES)
    for call in (
        lambda: nowhere.head("a"),
        lambda: nowhere.get("a", io.BytesIO()),
        lambda: nowhere.put("a", source, {}),
        lambda: list(nowhere.list()),
    ):
        with pytest.raises(StorageError, match="s3://nowhere/") as caught:
            call()
        assert not isinstance(caught.value, ObjectMissing), caught.value


def test_untrusted_certificate_is_rejected(upstream: S3Server, source: Path) -> None:
    config = replace(upstream.storage(), ca_file=None)
    with pytest.raises(StorageUnavailable, match="certificate") as caught:
        S3Storage(config, FAST_RETRIES).put("a", source, {})
    assert caught.value.hint == "set ca_file to the certificate of its CA"


def test_expired_certificate_hint_shows_the_local_clock(tmp_path: Path, source: Path) -> None:
    """The cause may be that the local clock is ahead."""
    past = datetime.now(UTC) - timedelta(days=pki.NODE_DAYS + 1)
    with (
        s3_server(tmp_path, now=past) as server,
        pytest.raises(StorageUnavailable, match="certificate has expired") as caught,
    ):
        S3Storage(server.storage(), FAST_RETRIES).put("a", source, {})
    assert "this machine's clock shows 20" in str(caught.value.hint)


def test_access_key_is_stripped_and_never_quoted_in_errors(
    upstream: S3Server, source: Path
) -> None:
    config = upstream.storage()
    S3Storage(replace(config, access_key_id=f"{config.access_key_id}\n")).put("a", source, {})
    for key_id in ("AKIA\nEXAMPLE", "AKIA\u200bEXAMPLE", "AKIAÉXAMPLE"):
        with pytest.raises(StorageDenied) as caught:
            S3Storage(replace(config, access_key_id=key_id), FAST_RETRIES).put("a", source, {})
        assert (
            "EXAMPLE" not in str(caught.value)
            and "access key" in f"{caught.value} {caught.value.hint}"
        )


def test_invalid_ca_file_is_named(upstream: S3Server, tmp_path: Path) -> None:
    text = tmp_path / "text"
    text.write_text("no certificate")
    for path, reason in ((text, "has no certificate"), (tmp_path / "gone", "No such file")):
        with pytest.raises(StorageDenied, match=f"far: ca_file {path}: {reason}"):
            list(S3Storage(replace(upstream.storage(), ca_file=path), FAST_RETRIES).list())


def test_connection_error_names_the_endpoint_or_proxy(upstream: S3Server) -> None:
    config = replace(upstream.storage(), endpoint_url="https://127.0.0.1:1")
    with pytest.raises(StorageUnavailable) as caught:
        S3Storage(config, FAST_RETRIES).head("a")
    address = "https://127.0.0.1:1"
    text = f"far: no response for s3://backups/prod/a at {address}: connection refused"
    assert str(caught.value) == text
    proxied = replace(upstream.storage(), proxy_url="http://127.0.0.1:2")
    with pytest.raises(StorageUnavailable, match=r"a at http://127\.0\.0\.1:2: "):
        S3Storage(proxied, FAST_RETRIES).head("a")


def test_timeout_and_connection_count_are_configurable(
    proxy: S3Faults, source: Path, tmp_path: Path
) -> None:
    """With one connection, the second part is not sent after the first is rejected."""
    config = replace(proxy.server.storage(), timeout_s=1, connections=1)
    storage = S3Storage(config)
    large = tmp_path / "large"
    storage.put("a", source, {})
    proxy.plan_fault("GET", Fault(pause_s=2))
    with pytest.raises(StorageUnavailable, match="timed out"):
        S3Storage(config, S3RetryPolicy(waits_s=())).get("a", io.BytesIO())
    large.write_bytes(os.urandom(2 * PART_BYTES))
    proxy.plan_fault("partNumber=1", Fault(status=403, code="AccessDenied"))
    with pytest.raises(StorageDenied):
        storage.put("large", large, {})
    assert not [request for request in proxy.requests if "partNumber=2" in request]


def test_encryption_and_proxy_settings_take_effect(proxy: S3Faults, source: Path) -> None:
    config = replace(
        proxy.server.storage(), server_side_encryption="aws:kms", kms_key_id="alias/backups"
    )
    # rclone does not support KMS, so it refuses the upload.
    with pytest.raises(StorageDenied, match="its encryption key cannot be used"):
        S3Storage(config, FAST_RETRIES).put("kms", source, {"sha256": "ab"})
    headers = proxy.upload_headers
    assert headers["x-amz-server-side-encryption"] == "aws:kms"
    assert headers["x-amz-server-side-encryption-aws-kms-key-id"] == "alias/backups"
    assert headers["x-amz-meta-sha256"] == "ab"
    assert "kms" not in {each.name for each in S3Storage(config, FAST_RETRIES).list()}
    nowhere = replace(config, proxy_url="http://127.0.0.1:1")
    with pytest.raises(StorageUnavailable, match="connection refused"):
        S3Storage(nowhere, FAST_RETRIES).put("a", source, {})


def test_denied_head_is_explained_by_a_get(proxy: S3Faults, storage: S3Storage) -> None:
    """Backblaze denies both at a daily cap, but only the response to a GET has the reason."""
    storage.put_bytes("a", b"data")
    cap = Fault(status=403, code="transaction (Class B) cap exceeded")
    proxy.plan_fault("^(HEAD|GET)", cap, times=2)
    with pytest.raises(StorageDenied, match="a usage cap of the account is reached"):
        storage.head("a")
    proxy.plan_fault("^HEAD", cap)
    with pytest.raises(StorageDenied, match="s3:GetObject may be missing"):
        storage.head("a")


def test_first_listing_of_a_recovery_survives_a_timeout(proxy: S3Faults) -> None:
    proxy.plan_fault("list-type", Fault(status=408, body="Request Timeout"))
    assert list_clusters(proxy.server.storage()) == set()


def test_denied_listing_is_not_replaced_by_that_of_another_prefix(proxy: S3Faults) -> None:
    proxy.plan_fault("list-type", Fault(status=400, code="ExpiredToken"))
    with pytest.raises(StorageDenied, match="expired"):
        list(S3Storage(proxy.server.storage(prefix="/x/"), FAST_RETRIES).list())


def test_head_survives_a_timeout_without_an_error_code(proxy: S3Faults, storage: S3Storage) -> None:
    storage.put_bytes("a", b"data")
    proxy.plan_fault("^HEAD", Fault(status=400, code="RequestTimeout"))
    assert storage.head("a").size_bytes == 4


def test_404_for_every_request_is_no_missing_object(proxy: S3Faults, storage: S3Storage) -> None:
    proxy.plan_fault("", Fault(status=404, body="404 page not found"), times=2)
    with pytest.raises(StorageUnavailable, match="404"):
        storage.head("a")


@pytest.mark.parametrize("read", READS)
def test_page_of_a_proxy_is_reported_without_a_python_error(
    proxy: S3Faults, storage: S3Storage, read: str
) -> None:
    proxy.plan_fault("", Fault(status=200, body="<html><p>Please sign in</p></html>"), times=9999)
    with pytest.raises(StorageUnavailable, match="invalid S3 response") as caught:
        READS[read](storage)
    assert "KeyError" not in str(caught.value)


def test_bucket_in_the_endpoint_variable_is_named_only_if_listing_fails(
    proxy: S3Faults, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = proxy.server.storage()
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"{config.endpoint_url}/{config.bucket}/")
    storage = S3Storage(replace(config, endpoint_url=None, provider=None), FAST_RETRIES)
    with pytest.raises(ObjectMissing, match="endpoint ends with the bucket name"):
        list(storage.list())
    with pytest.raises(StorageUnavailable) as caught:
        storage.head("a")
    assert f"remove /{config.bucket} from AWS_ENDPOINT_URL" in str(caught.value.hint)
    # A gateway may really serve the store below a path of that name.
    body = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
    proxy.plan_fault("GET", Fault(status=200, body=body))
    assert not list(storage.list())


@pytest.mark.parametrize(
    "fault",
    [
        Fault(cut_answer=0.5, breaks_tls=True),
        Fault(503, "SlowDown", cut_answer=0.5, breaks_tls=True),
        Fault(503, "SlowDown", cut_answer=0.5),
    ],
    ids=["TLS error", "TLS error in an error response", "cut error response"],
)
def test_every_request_is_retried_after_a_broken_response(
    proxy: S3Faults, source: Path, tmp_path: Path, fault: Fault
) -> None:
    """A command does not retry a server that is unreachable, but this one has responded."""
    policy = replace(FAST_RETRIES, retries_unreachable=False)
    storage = S3Storage(proxy.server.storage(prefix=f"{tmp_path.name}/"), policy)
    if fault.status is not None:  # Otherwise the response to an upload has no body.
        proxy.plan_fault("^PUT", fault)
    storage.put("broken", source, {})
    proxy.plan_fault("^GET", fault)
    assert download(storage, "broken") == source.read_bytes()
    proxy.plan_fault("^GET", fault)
    assert storage.read_start("broken", 1000) == source.read_bytes()[:1000]
    proxy.plan_fault("^GET", fault)
    assert [listed.name for listed in storage.list()] == ["broken"]


def test_lasting_tls_error_in_a_download_is_an_outage(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    storage.put("undecryptable", source, {})
    proxy.plan_fault("^GET", Fault(cut_answer=0.1, breaks_tls=True), times=3)
    with pytest.raises(StorageUnavailable, match=r"no response .* (bad record mac|record layer)"):
        download(storage, "undecryptable")


@pytest.mark.parametrize(
    ("fields", "is_truncated"),
    [
        ("<Generation>17</Generation><IsLatest>false</IsLatest>", "false"),
        ("<Generation>17</Generation><IsLatest>true</IsLatest>", "true"),
        ("<VersionId/><IsLatest>false</IsLatest>", "false"),
    ],
    ids=["Google", "Google with more pages", "empty id"],
)
def test_versions_without_an_id_are_refused(
    proxy: S3Faults, storage: S3Storage, fields: str, is_truncated: str
) -> None:
    """Deleting such a version by its name alone would delete the current object."""
    body = (
        f"<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated><Version><Key>prod/a</Key>"
        f"{fields}<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        "</Version></ListBucketResult>"
    )
    proxy.plan_fault("versions", Fault(200, body=body))
    with pytest.raises(StorageUnavailable, match="without a VersionId, as Google Cloud Storage"):
        next(storage.list_versions())
