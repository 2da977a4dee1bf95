"""What the doctor says of a real S3 server whose credentials may not do everything."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heroctl_core.backup.destination_doctor import Finding, check_destination
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.base.clock import SystemClock
from tests.harness.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.s3_server import s3_server


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Faults]:
    """A server whose refusals can be planned."""
    with s3_server(tmp_path_factory.mktemp("s3")) as behind, s3_faults(behind) as running:
        yield running


def unwell(proxy: S3Faults) -> list[Finding]:
    storage = open_storage(proxy.server.storage())
    found = check_destination(storage, [], SystemClock())
    return [finding for finding in found if finding.level != "ok"]


def test_a_server_that_lets_us_do_everything(proxy: S3Faults) -> None:
    """Nothing is wrong and nothing stays there."""
    assert not unwell(proxy)
    assert not list(open_storage(proxy.server.storage()).list())


@pytest.mark.parametrize(
    ("request_line", "level", "right"),
    [("^PUT ", "fail", "s3:PutObject"), ("^DELETE ", "warn", "s3:DeleteObject"),
     (r"^GET .*list-type", "warn", "s3:ListBucket"), (r"^GET [^?]*probe", "warn", "s3:GetObject")],
)  # fmt: skip
def test_a_missing_right_has_its_name(
    proxy: S3Faults, request_line: str, level: str, right: str
) -> None:
    """The one to ask the administrator of the bucket for."""
    proxy.plan_fault(request_line, Fault(status=403, code="AccessDenied"))
    [finding] = unwell(proxy)
    assert (finding.level, finding.subject) == (level, "far")
    assert right in finding.text + finding.action
