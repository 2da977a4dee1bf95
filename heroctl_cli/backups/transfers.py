"""The requests that carry an archive from and to a node, for the terminal and the console."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, cast

from heroctl_core import Client, build_path

if TYPE_CHECKING:
    from typing import BinaryIO

    from heroctl_core.responses.restores import ExportSummaryJson, PlanJson

    from ..terminal.progress import CountingStream


def download_export(
    client: Client,
    query: Mapping[str, object],
    sink: BinaryIO | CountingStream,
    on_size: Callable[[int], None] | None = None,
) -> ExportSummaryJson:
    """Write an archive of the backed-up state that `query` selects to `sink`."""
    received = client.download(build_path("backup", "export"), query, sink, on_size)
    return cast("ExportSummaryJson", received.summary)


def upload_archive(
    client: Client,
    query: Mapping[str, object],
    source: BinaryIO | CountingStream,
    size_bytes: int,
    headers: Mapping[str, str] | None = None,
    *,
    online: bool = True,
) -> PlanJson:
    """Send the request for an online restore or a forced bootstrap, or for its dry run."""
    path = build_path("snapshot" if online else "restore")
    plan: PlanJson = client.upload(path, query, source, size_bytes, headers).body
    return plan
