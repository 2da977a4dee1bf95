"""Check that a started service can store backups, because it may do less than root."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.model import Config
from heroctl_core.errors import HeroctlError, NotApplied, NotFound, StorageError, Unreachable
from heroctl_core.limits import TRANSFER_TIMEOUT_S
from heroctl_core.recovery.shared_config import apply_stored_shared_config, read_copy

from ..cluster import connection
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.backups import DiagnosisJson

_WAIT_S: Final = 30.0
_POLL_S: Final = 0.5


def check_service_can_back_up(config: Config) -> None:
    """Raise StorageError if every destination fails on the running node, and warn if some do."""
    deadline_s = time.monotonic() + _WAIT_S
    while (findings := _examine_destinations(config)) is None:
        if time.monotonic() > deadline_s:
            output.warn(
                "the node has not caught up with its cluster, so its backup destinations were not "
                "checked: see heroctl status, then run heroctl backup doctor"
            )
            return
        time.sleep(_POLL_S)
    failed = {each["subject"]: each["text"] for each in findings if each["level"] == "fail"}
    problems = "; ".join(f"{name}: {text}" for name, text in failed.items())
    if failed and all(each["subject"] in failed for each in findings):
        raise StorageError(
            f"the node is running, but cannot store backups: {problems}",
            hint="give the service access (for a directory, ReadWritePaths=-PATH in systemctl "
            "edit heroctl-server), restart it, and run heroctl backup doctor",
        )
    if failed:
        output.warn(f"the node cannot store backups at every destination: {problems}")


def warn_about_service_backups(config: Config) -> None:
    """Run the check without failing, because a lost destination must not stop a recovery."""
    try:
        check_service_can_back_up(config)
    except StorageError as error:
        output.warn(f"{error.message}; {error.hint}")
    except HeroctlError as error:
        output.warn(f"the node's backup destinations were not checked: {error.message}")


def _examine_destinations(config: Config) -> list[DiagnosisJson] | None:
    """Return the node's findings about its destinations, or None until it uses them."""
    with (
        suppress(NotApplied, Unreachable),
        connection.connect_to_local_node(timeout_s=TRANSFER_TIMEOUT_S) as client,
    ):
        if config.cluster.shared and read_copy(config.node.data_dir) is None:
            with suppress(NotFound):  # The cluster has no shared configuration to wait for.
                TypedApi(client).get_shared_config()
                return None
        backup = apply_stored_shared_config(config, warn=output.warn).backup
        names = {storage.name for storage in backup.storage if backup.enabled}
        items = TypedApi(client).examine_backups()["items"] if names else []
        findings = [each for each in items if each["subject"] in names]
        if names == {each["subject"] for each in findings}:
            return findings
    return None
