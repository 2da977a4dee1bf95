"""Restore and export of stored backups over the API, and parsing of restore options."""

from __future__ import annotations

import re
import shutil
from base64 import b64encode
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ..base.files import wrap_os_errors
from ..catalogue.access_control.authorization import Actor
from ..recovery.facts import RestoreOptions
from .node_interface import ApiNode
from .wire import ApiCall, ApiReply

_EPOCH_MAX: Final = 2**53
_REVISION_MAX: Final = 10**18 - 1
_TIME_MAX_MS: Final = 253_402_300_799_999  # The end of the year 9999.
_CLUSTER_ID: Final = re.compile(r"[0-9a-f]{8,}")
_WARNINGS_MAX, _WARNING_LENGTH = 8, 400  # The summary has to fit into a response header.


def parse_restore_options(
    actor: Actor, call: ApiCall, file_key: bytes | None = None
) -> RestoreOptions:
    """Build the restore options from the request's query parameters."""
    return RestoreOptions(
        confirm_cluster=call.query.get("confirm_cluster"),
        expect_sha256=call.query.get("expect_sha256"),
        encrypted=not call.parse_flag("unencrypted"),
        revoke_tokens=call.parse_flag("revoke_tokens"),
        paused=call.parse_flag("paused"),
        archive_name=call.query.get("archive_name"),
        dry_run=call.parse_flag("dry_run"),
        by=actor.name,
        plan=call.query.get("plan"),
        present_epoch=call.parse_integer("present_epoch", maximum=_EPOCH_MAX),
        without=tuple(filter(None, call.query.get("without", "").split(","))),
        file_key=file_key,
    )


def restore_stored_backup(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Replace the running cluster's state with a stored backup, or preview it with `dry_run`.

    The node fetches the backup itself, and prefers a copy on its own disk.
    """
    actor.check("restore", "snapshot", "*")
    options = parse_restore_options(actor, call)
    with wrap_os_errors(node.spool_dir):
        directory = TemporaryDirectory(prefix="api-", dir=node.spool_dir)
    with directory as path:
        archive = node.repository.fetch(call.names["name"], Path(path))
        return ApiReply(node.lifecycle.restore_online(archive, options, actor).to_json())


def export_state(node: ApiNode, call: ApiCall, file: Path) -> tuple[str, dict[str, object]]:
    """Write the requested stored state to `file`. Return its digest and a summary for the caller.

    The caller has checked the `restore` permission. With `with_key`, the summary has the key that
    opens this one archive, so the backup key never leaves the node.
    """
    from ..recovery.downloads import Reporter  # Imported late because they load the archive format.
    from ..recovery.repository import RecoveryRequest
    from ..snapshot.archive import outline

    repository, reporter = node.repository, Reporter()
    confirmed = call.query.get("confirm_cluster", "")
    # Only a cluster id narrows the selection. A mistyped name is rejected later, by the restore.
    is_id = confirmed != repository.cluster and _CLUSTER_ID.fullmatch(confirmed)
    request = RecoveryRequest(
        call.parse_integer("at_ms", maximum=_TIME_MAX_MS),
        call.parse_integer("before_revision", maximum=_REVISION_MAX),
        call.query.get("timeline"),
        confirmed if is_id else "",
        call.query.get("dest"),
        snapshot_only=call.parse_flag("snapshot_only"),
        prefer_running=not call.parse_flag("ignore_running"),
    )
    with_key = call.parse_flag("with_key")
    with repository.recover(request, reporter) as state, wrap_os_errors(file):
        shutil.move(state.path, file)
    file_key = repository.read_file_key(file) if with_key else None
    return outline(file).sha256, {
        "name": state.name,
        "timeline": state.timeline,
        "revision": state.revision,
        "notes": reporter.notes,
        "warnings": [text[:_WARNING_LENGTH] for text in state.warnings[-_WARNINGS_MAX:]],
        "file_key": None if file_key is None else b64encode(file_key).decode(),
    }
