"""Destinations that speak S3, under faults: a real server, and a proxy that spoils requests."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path

import pytest

from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.backup.storage.s3_upload import PART_BYTES
from heroctl_core.crypto import pki
from heroctl_core.errors import ObjectMissing, StorageDenied, StorageError, StorageUnavailable
from tests.harness.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.s3_server import S3Server, s3_server

AT_ONCE = S3RetryPolicy(idle_timeout_s=2.0, waits_s=(0.0, 0.0))
SIZE = 300_000


@pytest.fixture
def behind(rclone: S3Server) -> S3Server:
    return rclone


@pytest.fixture
def proxy(behind: S3Server) -> Iterator[S3Faults]:
    with s3_faults(behind) as running:
        yield running


@pytest.fixture
def storage(proxy: S3Faults) -> S3Storage:
    return S3Storage(proxy.server.storage(), AT_ONCE)


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(os.urandom(SIZE))
    return path


def fetched(storage: S3Storage, name: str) -> bytes:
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
def test_an_upload_outlives_a_fault(
    proxy: S3Faults, storage: S3Storage, source: Path, fault: Fault
) -> None:
    """A failed upload is tried again at once, not at the next schedule. What changed on
    its way is refused by the server, because each body has its digest."""
    proxy.plan_fault("PUT .*/prod/outlives", fault, times=2)
    sent: list[int] = []
    storage.put("outlives", source, {}, sent.append)
    assert fetched(storage, "outlives") == source.read_bytes()
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 3
    assert sum(sent) == SIZE


@pytest.mark.parametrize("writes_once", [False, True])
@pytest.mark.parametrize("size_bytes", [SIZE, PART_BYTES + 1000])
def test_an_answer_that_is_lost_costs_no_second_upload(
    server: S3Server, source: Path, size_bytes: int, writes_once: bool
) -> None:
    """The copy is there, and a store that takes nothing twice refuses it for ever."""
    with s3_faults(server) as proxy:
        proxy.writes_once, storage = writes_once, S3Storage(proxy.server.storage(), AT_ONCE)
        source.write_bytes(os.urandom(size_bytes))
        name, digest = f"lost-{size_bytes}-{writes_once}", sha256(source.read_bytes()).hexdigest()
        proxy.plan_fault(f"^PUT .*{name}$|^POST .*uploadId", Fault(loses_answer=True))
        storage.put(name, source, {"sha256": digest})
        assert fetched(storage, name) == source.read_bytes()
        assert len([r for r in proxy.requests if "partNumber=1" in r]) <= 1
        if writes_once:
            source.write_bytes(os.urandom(size_bytes))
            with pytest.raises(StorageDenied, match="ObjectLockedByBucketPolicy"):
                storage.put(name, source, {"sha256": sha256(source.read_bytes()).hexdigest()})


def test_a_small_object_costs_one_request(proxy: S3Faults) -> None:
    """Thousands are stored each day; nobody is asked about uploads that did not end."""
    storage, data = S3Storage(proxy.server.storage(), AT_ONCE), os.urandom(SIZE)
    storage.put_bytes("small", data)
    assert proxy.requests == ["PUT /backups/prod/small"]
    assert fetched(storage, "small") == data


@pytest.mark.parametrize("fault", [Fault(flips=True), Fault(cut_request=0.5), Fault(status=503)])
def test_a_small_object_arrives_whole_or_not_at_all(proxy: S3Faults, fault: Fault) -> None:
    """What was spoiled on its way is refused, and nothing is there until it comes whole."""
    storage, data = S3Storage(proxy.server.storage(), AT_ONCE), os.urandom(SIZE)
    storage.delete("spoiled")
    proxy.plan_fault("PUT .*/spoiled", fault, times=4)
    with pytest.raises(StorageUnavailable):
        storage.put_bytes("spoiled", data)
    with pytest.raises(ObjectMissing):
        storage.head("spoiled")
    storage.put_bytes("spoiled", data)
    assert fetched(storage, "spoiled") == data


def test_a_small_object_whose_answer_is_lost_is_there(proxy: S3Faults) -> None:
    """A store that takes nothing twice refuses it from then on, and the next piece must go."""
    proxy.writes_once, storage = True, S3Storage(proxy.server.storage(), AT_ONCE)
    proxy.plan_fault("PUT .*/answered", Fault(loses_answer=True))
    storage.put_bytes("answered", b"changes")
    with pytest.raises(StorageDenied, match="ObjectLockedByBucketPolicy"):
        storage.put_bytes("answered", b"forged!")
    assert fetched(storage, "answered") == b"changes"


def test_a_download_goes_on_behind_the_cut(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    """An early end is never taken for the whole."""
    storage.put("a", source, {})
    proxy.plan_fault("GET", Fault(cut_answer=0.5), times=2)
    told: list[int] = []
    sink = io.BytesIO()
    storage.get("a", sink, told.append)
    assert sink.getvalue() == source.read_bytes()
    assert sum(told) == SIZE


def test_a_slow_line_is_no_fault(proxy: S3Faults, source: Path) -> None:
    """Only silence ends a transfer, however long the whole takes."""
    source.write_bytes(os.urandom(PART_BYTES))  # more than the buffers on the way can hold
    patient = S3Storage(proxy.server.storage(), S3RetryPolicy(idle_timeout_s=4.0, waits_s=()))
    proxy.plan_fault("PUT|GET", Fault(pause_s=0.3), times=2)  # 16 times
    patient.put("slow", source, {})
    assert fetched(patient, "slow") == source.read_bytes()
    reader = S3Storage(proxy.server.storage(), S3RetryPolicy(idle_timeout_s=0.3, waits_s=()))
    proxy.plan_fault("GET", Fault(pause_s=0.6))
    with pytest.raises(StorageUnavailable, match=r"no response for s3:.*slow at https:.*timed"):
        fetched(reader, "slow")


def test_a_small_object_has_the_time_that_a_slow_line_needs(proxy: S3Faults) -> None:
    """As while a snapshot has most of it: the whole takes longer than silence may."""
    data = os.urandom(PART_BYTES)
    storage = S3Storage(proxy.server.storage(), S3RetryPolicy(idle_timeout_s=2.0, waits_s=()))
    proxy.plan_fault("PUT", Fault(pause_s=0.15))  # 16 times
    storage.put_bytes("slow", data)
    assert fetched(storage, "slow") == data


def test_a_server_that_stays_broken_is_told(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    """The refusal of a destination is an error of ours, never a crash."""
    proxy.plan_fault("PUT", Fault(status=503, code="SlowDown"), times=9)
    with pytest.raises(StorageUnavailable) as told:
        storage.put("a", source, {})
    assert str(told.value) == "far: cannot store s3://backups/prod/a: 503 SlowDown"
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 3


CALLS: dict[str, tuple[str, Callable[[S3Storage, Path], object]]] = {
    "s3:PutObject": ("PUT", lambda storage, source: storage.put("a", source, {})),
    "s3:GetObject": ("GET", lambda storage, _: storage.get("a", io.BytesIO())),
    "s3:ListBucket": ("GET", lambda storage, _: list(storage.list())),
    "s3:DeleteObject": ("DELETE", lambda storage, _: storage.delete("a")),
}


@pytest.mark.parametrize("right", CALLS)
def test_a_missing_right_is_named(
    proxy: S3Faults, storage: S3Storage, source: Path, right: str
) -> None:
    """Whoever may write but not list or delete learns which right is missing."""
    method, call = CALLS[right]
    proxy.plan_fault(method, Fault(status=403, code="AccessDenied"), times=9)
    with pytest.raises(StorageDenied, match="AccessDenied") as told:
        call(storage, source)
    assert told.value.hint == f"allow {right} for this access key"


def test_a_server_writes_no_lines_of_its_own(proxy: S3Faults, storage: S3Storage) -> None:
    """What it calls its refusal goes into logs, records and terminals."""
    proxy.plan_fault(
        "GET", Fault(status=403, code="No&#10;2026-12-18 all backups are well" + 999 * "!")
    )
    with pytest.raises(StorageDenied, match="403 No 2026-12-18 all") as told:
        list(storage.list())
    assert len(str(told.value)) < 600


READS: dict[str, Callable[[S3Storage], object]] = {
    "get": lambda storage: storage.get("a", io.BytesIO()),
    "head": lambda storage: storage.head("a"),
    "list": lambda storage: list(storage.list()),
}


@pytest.mark.parametrize("status", [204, 307])
@pytest.mark.parametrize("read", READS)
def test_what_no_s3_server_answers_is_a_refusal(
    proxy: S3Faults, storage: S3Storage, status: int, read: str
) -> None:
    """A portal, a wrong address, or malice: neither an empty bucket nor a crash that keeps a
    restore from the other destinations."""
    proxy.plan_fault("", Fault(status=status), times=9999)
    with pytest.raises(StorageUnavailable, match="far: "):
        READS[read](storage)


def test_a_store_without_versions_has_no_former_ones(proxy: S3Faults, storage: S3Storage) -> None:
    """As R2, which does not know the question."""
    proxy.plan_fault("GET .*versions", Fault(status=501, code="NotImplemented"))
    assert not list(storage.list_versions())


def test_a_listing_that_does_not_go_on_is_refused(proxy: S3Faults, storage: S3Storage) -> None:
    """A server that knows no pages gives the first one for ever."""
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
        (403, "Cannot upload files, storage cap exceeded."),  # Backblaze, as its message
    ],
)
def test_a_full_bucket_is_no_matter_of_rights(
    proxy: S3Faults, storage: S3Storage, source: Path, status: int, code: str
) -> None:
    """Whoever reads it makes room. It is not tried again at once: nobody did that yet."""
    proxy.plan_fault("PUT", Fault(status=status, code=code), times=9)
    with pytest.raises(StorageUnavailable, match=r"s3:.*/a: the destination is full") as told:
        storage.put("a", source, {})
    assert "right" not in str(told.value) and "heroctl snapshot prune" in (told.value.hint or "")
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 1


def test_one_part_that_is_refused_ends_the_others(
    proxy: S3Faults, storage: S3Storage, tmp_path: Path
) -> None:
    """Nobody waits on a slow line for parts that are of no use."""
    large, sent = tmp_path / "large", list[int]()
    large.write_bytes(os.urandom(2 * PART_BYTES))
    proxy.plan_fault("partNumber=1", Fault(status=403, code="AccessDenied"))
    proxy.plan_fault("partNumber=2", Fault(pause_s=0.2))
    with pytest.raises(StorageDenied, match="AccessDenied"):
        storage.put("large", large, {}, sent.append)
    assert sum(sent) < 2 * PART_BYTES


def test_who_may_only_write_can_keep_copies(
    proxy: S3Faults, storage: S3Storage, tmp_path: Path
) -> None:
    """An access key that can neither read, list nor delete is enough to store an
    archive of any size, so that a thief of this node cannot destroy the copies."""
    proxy.plan_fault("^(GET|HEAD|DELETE)", Fault(status=403, code="AccessDenied"), times=9)
    large = tmp_path / "large"
    large.write_bytes(os.urandom(PART_BYTES + 1))
    storage.put("large", large, {})
    assert (proxy.upstream.directory / "prod/large").read_bytes() == large.read_bytes()


def test_credentials_that_were_renewed_are_read_again(
    proxy: S3Faults, source: Path, tmp_path: Path
) -> None:
    """Expired or changed keys end no upload: the files are read anew, the request signed anew."""
    secret = tmp_path / "secret"
    secret.write_text("an-old-secret")
    secret.chmod(0o600)
    config = replace(proxy.server.storage(), secret_access_key=None, secret_access_key_file=secret)
    storage = S3Storage(config, AT_ONCE)
    with pytest.raises(StorageDenied, match="does not match") as told:
        storage.put("a", source, {})
    assert "an-old-secret" not in f"{told.value!r} {told.value.hint}"
    secret.write_text(proxy.server.secret_access_key + "\n")
    storage.put("a", source, {})
    proxy.plan_fault("PUT", Fault(status=400, code="ExpiredToken"))
    with pytest.raises(StorageDenied, match="the credentials have expired"):
        storage.put("a", source, {})
    assert len([r for r in proxy.requests if r.startswith("PUT")]) == 3  # the same keys: no retry


def test_a_wrong_clock_is_told_with_the_difference(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    """Which clock is wrong, and by how much."""
    proxy.plan_fault(
        "PUT", Fault(status=403, code="RequestTimeTooSkewed", clock_ahead_s=3600), times=9
    )
    with pytest.raises(StorageDenied, match=r"clock is 3(599|600) s behind the server's") as told:
        storage.put("a", source, {})
    assert told.value.hint == "set the clock: timedatectl set-ntp true"


def test_a_signature_that_grew_old_on_the_way_is_made_anew(
    proxy: S3Faults, storage: S3Storage, source: Path
) -> None:
    """With a right clock the same refusal only says that the upload took long."""
    proxy.plan_fault("PUT", Fault(status=403, code="RequestTimeTooSkewed"))
    storage.put("a", source, {})
    assert fetched(storage, "a") == source.read_bytes()


def test_a_listing_has_more_than_one_page(behind: S3Server, storage: S3Storage) -> None:
    """2 345 objects under a prefix are all there, and nothing from beside it."""
    folder = behind.directory / "many"
    folder.mkdir()
    for number in range(2345):
        (folder / f"{number:04}").write_bytes(b"x")
    (behind.directory / "many-more").touch()
    many = S3Storage(behind.storage(prefix="many/"))
    assert [listed.name for listed in many.list()] == [f"{number:04}" for number in range(2345)]


def test_a_bucket_that_is_gone_is_no_missing_object(behind: S3Server, source: Path) -> None:
    """Otherwise a wrong name in the configuration would look like lost copies."""
    nowhere = S3Storage(replace(behind.storage(), bucket="nowhere"), AT_ONCE)
    for call in (
        lambda: nowhere.head("a"),
        lambda: nowhere.get("a", io.BytesIO()),
        lambda: nowhere.put("a", source, {}),
        lambda: list(nowhere.list()),
    ):
        with pytest.raises(StorageError, match="s3://nowhere/") as told:
            call()
        assert not isinstance(told.value, ObjectMissing), told.value


def test_a_server_that_nobody_vouches_for_is_refused(behind: S3Server, source: Path) -> None:
    """Without the authority's file nothing is sent; the hint names the key."""
    config = replace(behind.storage(), ca_file=None)
    with pytest.raises(StorageUnavailable, match="certificate") as told:
        S3Storage(config, AT_ONCE).put("a", source, {})
    assert told.value.hint == "set ca_file to the certificate of its CA"


def test_a_server_whose_certificate_has_expired(tmp_path: Path, source: Path) -> None:
    """Or so it seems to a machine whose clock is ahead: the hint says what it shows."""
    past = datetime.now(UTC) - timedelta(days=pki.NODE_DAYS + 1)
    with (
        s3_server(tmp_path, now=past) as server,
        pytest.raises(StorageUnavailable, match="certificate has expired") as told,
    ):
        S3Storage(server.storage(), AT_ONCE).put("a", source, {})
    assert "this machine's clock shows 20" in str(told.value.hint)


def test_keys_that_were_copied_with_something_beside_them(behind: S3Server, source: Path) -> None:
    """White space around a key is none of it. What cannot be sent is not repeated."""
    config = behind.storage()
    S3Storage(replace(config, access_key_id=f"{config.access_key_id}\n")).put("a", source, {})
    for key_id in ("AKIA\nEXAMPLE", "AKIA\u200bEXAMPLE", "AKIAÉXAMPLE"):
        with pytest.raises(StorageDenied) as told:
            S3Storage(replace(config, access_key_id=key_id), AT_ONCE).put("a", source, {})
        assert (
            "EXAMPLE" not in str(told.value) and "access key" in f"{told.value} {told.value.hint}"
        )


def test_a_ca_file_that_is_none_is_named(behind: S3Server, tmp_path: Path) -> None:
    """The store is there and would answer."""
    text = tmp_path / "text"
    text.write_text("no certificate")
    for path, why in ((text, "has no certificate"), (tmp_path / "gone", "No such file")):
        with pytest.raises(StorageDenied, match=f"far: ca_file {path}: {why}"):
            list(S3Storage(replace(behind.storage(), ca_file=path), AT_ONCE).list())


def test_no_server_at_all_is_told(behind: S3Server) -> None:
    """In the system's words, with the address that was tried: that of a proxy, where one is."""
    config = replace(behind.storage(), endpoint_url="https://127.0.0.1:1")
    with pytest.raises(StorageUnavailable) as told:
        S3Storage(config, AT_ONCE).head("a")
    address = "https://127.0.0.1:1"
    text = f"far: no response for s3://backups/prod/a at {address}: connection refused"
    assert str(told.value) == text
    proxied = replace(behind.storage(), proxy_url="http://127.0.0.1:2")
    with pytest.raises(StorageUnavailable, match=r"a at http://127\.0\.0\.1:2: "):
        S3Storage(proxied, AT_ONCE).head("a")


def test_patience_and_parts_at_a_time_can_be_configured(
    proxy: S3Faults, source: Path, tmp_path: Path
) -> None:
    """One part after the other: the second one is not sent when the first is refused."""
    config = replace(proxy.server.storage(), timeout_s=1, connections=1)
    storage, large = S3Storage(config), tmp_path / "large"
    storage.put("a", source, {})
    proxy.plan_fault("GET", Fault(pause_s=2))
    with pytest.raises(StorageUnavailable, match="timed out"):
        S3Storage(config, S3RetryPolicy(waits_s=())).get("a", io.BytesIO())
    large.write_bytes(os.urandom(2 * PART_BYTES))
    proxy.plan_fault("partNumber=1", Fault(status=403, code="AccessDenied"))
    with pytest.raises(StorageDenied):
        storage.put("large", large, {})
    assert not [request for request in proxy.requests if "partNumber=2" in request]


def test_keys_of_the_configuration_have_an_effect(proxy: S3Faults, source: Path) -> None:
    """Encryption is asked for, and a proxy is used and not gone around."""
    config = replace(
        proxy.server.storage(), server_side_encryption="aws:kms", kms_key_id="alias/backups"
    )
    S3Storage(config, AT_ONCE).put("a", source, {"sha256": "ab"})
    assert proxy.headers["x-amz-server-side-encryption"] == "aws:kms"
    assert proxy.headers["x-amz-server-side-encryption-aws-kms-key-id"] == "alias/backups"
    assert proxy.headers["x-amz-meta-sha256"] == "ab"
    nowhere = replace(config, proxy_url="http://127.0.0.1:1")
    with pytest.raises(StorageUnavailable, match="connection refused"):
        S3Storage(nowhere, AT_ONCE).put("a", source, {})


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
