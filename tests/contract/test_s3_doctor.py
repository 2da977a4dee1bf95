"""The findings of the backup doctor for an S3 server that denies some operations."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heroctl_core.backup.destination_doctor import Finding, check_destination
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.base.clock import SystemClock
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.servers.s3_server import s3_server

pytestmark = pytest.mark.process


@pytest.fixture
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Faults]:
    """Yield a fault-injecting proxy and a new S3 server, because some tests leave a probe."""
    with s3_server(tmp_path_factory.mktemp("s3")) as upstream, s3_faults(upstream) as running:
        yield running


def find_problems(proxy: S3Faults) -> list[Finding]:
    storage = open_storage(proxy.server.storage())
    findings = check_destination(storage, [], SystemClock())
    return [finding for finding in findings if finding.level != "ok"]


def test_healthy_server_has_no_findings_and_no_leftovers(proxy: S3Faults) -> None:
    assert not find_problems(proxy)
    assert not list(open_storage(proxy.server.storage()).list())


@pytest.mark.parametrize(
    ("request_line", "level", "permission"),
    [("^PUT ", "fail", "s3:PutObject"), ("^DELETE ", "warn", "s3:DeleteObject"),
     (r"^GET .*list-type", "warn", "s3:ListBucket"), (r"^GET [^?]*probe", "fail", "s3:GetObject")],
)  # fmt: skip
def test_finding_names_the_missing_permission(
    proxy: S3Faults, request_line: str, level: str, permission: str
) -> None:
    proxy.plan_fault(request_line, Fault(status=403, code="AccessDenied"))
    [finding] = find_problems(proxy)
    assert (finding.level, finding.subject) == (level, "far")
    assert permission in finding.text + finding.action
