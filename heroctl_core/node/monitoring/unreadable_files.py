"""Report the files of its configuration that a node cannot read, on every node of the cluster.

A node reads most of these files only as the leader, or when an alert fires. Without the report, a
file that root wrote with mode 600 would stop the backups at the next failover.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...base.files.access_advice import advise_service_access
from ...base.files.os_errors import wrap_os_errors
from ...base.files.secret_files import check_is_path_not_secret, read_secret
from ...base.systemd import runs_in_systemd_unit
from ...config.flatten import flatten_config
from ...config.model import Config
from ...errors import FileFault, HeroctlError, NotApplied
from ...raft.interface import Member, Replicator
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import FILE_REPORTS
from ...services.backup_records.record_types import FileReport
from ...version import __version__

_REPORT_WAIT_S: Final = 5.0
_POLL_S: Final = 0.05
# A node loads these when it starts, and has alerts of their own for them.
_STARTUP_KEYS: Final = ("tls.", "secrets.", "backup.encryption_key_file")
# The systemd unit hides the contents of these with PrivateTmp and ProtectHome.
_HIDDEN_DIRECTORIES: Final = ("/tmp", "/var/tmp", "/home", "/root", "/run/user")  # noqa: S108


def list_named_files(config: object) -> Iterator[tuple[str, Path]]:
    """Yield the key and path of each file that a configuration names."""
    for key, value in flatten_config(config):
        if isinstance(value, Path) and key.rstrip("[]0123456789").endswith("_file"):
            yield key, value


def list_unreadable_files(config: Config, *, with_startup_files: bool = False) -> list[str]:
    """Return a warning for each file that `config` names and this process cannot use."""
    warnings = []
    for key, path in list_named_files(config):
        if key.startswith(_STARTUP_KEYS) and not with_startup_files:
            continue
        if problem := _find_read_problem(key, path):
            warnings.append(f"node {config.node.name} cannot read its {key}: {problem}")
    return warnings


def _find_read_problem(key: str, path: Path) -> str | None:
    """Describe why a file is unusable and how to fix that, without quoting its content."""
    try:
        if key.endswith(("ca_file", "cert_file")):
            check_is_path_not_secret(path)
            with wrap_os_errors(path):
                os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
        else:
            read_secret(path, allow_any_text=True)
    except FileFault as error:
        hint = error.hint
        if hidden := _find_hiding_directory(path):
            hint = f"put the file in /etc/heroctl, because the service's sandbox hides {hidden}"
        elif isinstance(error.__cause__, PermissionError):
            hint = advise_service_access(path)
        elif isinstance(error.__cause__, FileNotFoundError):
            hint = "create the file"
        return f"{error.message}; on that node, {hint}" if hint else error.message
    except OSError as error:  # The search for a systemd credential rejects an overlong name.
        return (error.strerror or "").lower()
    return None


def _find_hiding_directory(path: Path) -> str | None:
    """Return the directory that hides `path` from the service, although the operator may see it."""
    if not runs_in_systemd_unit() or os.path.lexists(path):
        return None
    return next((each for each in _HIDDEN_DIRECTORIES if path.is_relative_to(each)), None)


class UnreadableFileReporter:
    """One node's report of its unreadable files, and its view of the others'. Thread-safe."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        get_config: Callable[[], Config],
        get_shared_digest: Callable[[], str],
    ) -> None:
        """Examine the node's files, without publishing the result yet.

        Args:
            replicator: The node's Raft engine.
            backups: The table that holds the reports.
            get_config: Returns the node's configuration, including the shared one.
            get_shared_digest: Returns the digest of the shared configuration in `get_config`, or
                "" if that names no files.
        """
        self._replicator = replicator
        self._backups = backups
        self._get_config = get_config
        self._get_shared_digest = get_shared_digest
        self._node = get_config().node.name
        self._publish_lock = threading.Lock()
        self._warnings = list_unreadable_files(get_config())

    def publish(self) -> None:
        """Examine the files, and update this node's record if the result differs from it."""
        with self._publish_lock:
            # The digest is read first, so it never vouches for files that were not examined.
            digest = self._get_shared_digest()
            warnings = self.examine()
            report = None
            if warnings or digest:
                report = FileReport(warnings=warnings, shared=digest, version=__version__)
            record = FILE_REPORTS[self._node]
            if record.read(self._backups) == report or not self._can_write():
                return
            with suppress(NotApplied):  # The next call tries again.
                record.write(self._backups, report)

    def examine(self) -> list[str]:
        """Try to read this node's files now, and return a warning for each failure."""
        warnings = list_unreadable_files(self._get_config())
        self._warnings = warnings
        return warnings

    def list_warnings(self) -> list[str]:
        """Return the latest warnings of this node and of all other members. Never blocks."""
        warnings = list(self._warnings)
        for member in self._list_other_members():
            if report := self._read_report(member):
                warnings += report["warnings"]
        return warnings

    def await_warnings(self) -> list[str]:
        """Return all warnings, once the members have examined the latest shared configuration.

        The wait is bounded, because a member that ignores that configuration never reports.
        """
        deadline_s = time.monotonic() + _REPORT_WAIT_S
        while any(member.connected for member in self._list_unreported_members()):
            if time.monotonic() >= deadline_s:
                break
            time.sleep(_POLL_S)
        names = [member.name for member in self._list_unreported_members()]
        with suppress(HeroctlError):  # The configuration was shared, so the call must not fail.
            self.examine()
        warnings = self.list_warnings()
        if names and self._get_shared_digest():
            warnings.append(
                f"it is unknown whether {', '.join(names)} can read the files that the shared "
                "configuration names: a node that is down or ignores the shared configuration "
                "does not report that"
            )
        return warnings

    def _can_write(self) -> bool:
        has_leader = self._replicator.status().leader_id is not None
        return has_leader and self._replicator.machine.active_restore is None

    def _list_other_members(self) -> list[Member]:
        members = self._replicator.status().members
        others = [member for member in members if member.name != self._node]
        return sorted(others, key=lambda member: member.name)

    def _list_unreported_members(self) -> list[Member]:
        digest = self._get_shared_digest()
        unreported = []
        for member in self._list_other_members():
            report = self._read_report(member)
            if (report["shared"] if report else "") != digest:
                unreported.append(member)
        return unreported

    def _read_report(self, member: Member) -> FileReport | None:
        """Return a member's report. A downgraded member could never withdraw an earlier one."""
        report = FILE_REPORTS[member.name].read(self._backups)
        return report if report and member.version in ("", report["version"]) else None
