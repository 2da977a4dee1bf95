"""A node's data directory: its identity, current generation and quarantined generations.

    lock  node.json  CURRENT  generations/<n>-<restore id>/{header.json, log/, dumps/}
    quarantine/  backups/  spool/  reports/  receipt.json  marker files: left.json, frozen.json, ...

Switching generations is a single rename of CURRENT, so it also works if the directory is a mount
point. Marker files are durable as soon as they are written. See docs/internals/data-directory.md.
"""

from __future__ import annotations

import os
import secrets
import shutil
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Self

from ...base import portable
from ...base.clock import rfc3339
from ...base.files.atomic import create_directory, fsync_dir, fsync_parents
from ...base.files.directory_locks import DirLock, lock_dir
from ...base.files.names import PARTIAL_SUFFIX
from ...base.files.os_errors import wrap_os_errors
from ...base.files.ownership import ensure_subdirectory, write_owned_file
from ...base.files.safety_copies import select_expired_safety_copies
from ...errors import Damaged, NodeFault, UsageError
from ..interface import Generation
from ..log.entry_log import RaftLog
from ..members.membership import Configuration, MemberSpec
from .checks import (
    RECEIPT_FILE,
    SUBDIRECTORIES,
    check_can_join,
    check_no_foreign_files,
    check_no_orphaned_data,
    check_not_removed,
    is_claimed,
    read_current_generation_name,
    read_header,
    read_receipt,
)
from .header import Header, parse_header
from .identity import IDENTITY_FILE, Identity, read_identity, read_json, write_identity, write_json

# The copy of the restore receipt inside its generation.
GENERATION_RECEIPT_FILE: Final = "restore.json"
# Markers that apply only to the generation in which they were written. A crash between switching
# the generation and clearing one of them therefore needs no repair.
_PER_GENERATION_MARKERS: Final = (
    "frozen",
    "contested",
    "confirmed",
    "removed",
    "locks",
    "separate",
    "final_sign",
)


class DataDirectory:
    """An open, locked data directory. Use it from one thread at a time."""

    new_id = staticmethod(lambda: secrets.token_hex(16))  # The simulator replaces this.

    def __init__(self, path: Path, lock: DirLock, identity: Identity) -> None:
        self.path = path
        self._lock = lock
        self.identity = identity
        self._markers: dict[str, dict[str, Any] | None] = {}  # Cache of the marker files.
        self.header: Header | None = None
        self.reload()

    @classmethod
    def open(cls, path: str | Path, *, node_name: str, cluster_name: str) -> Self:
        """Open and lock the data directory, creating it if necessary.

        Raises:
            Busy: Another process has locked it.
        """
        path = Path(path).absolute()
        # Check first, so that no lock file is left in an unrelated directory.
        check_no_foreign_files(path)
        create_directory(path)
        lock = lock_dir(path)
        try:
            check_no_foreign_files(path)
            with wrap_os_errors(path):
                for name in SUBDIRECTORIES:
                    (path / name).mkdir(mode=0o700, exist_ok=True)
            identity = read_identity(path)
            if identity is None:
                check_no_orphaned_data(path)
                fsync_parents(path)  # The program itself may have just created the directory.
                identity = Identity(node_name, cls.new_id(), cluster_name)
                write_identity(path, identity)
            if identity.cluster_name != cluster_name and is_claimed(path):
                raise UsageError(
                    f"{path} belongs to cluster {identity.cluster_name!r}, not {cluster_name!r}",
                    hint="set cluster.name to that cluster's name, or use another data directory",
                )
            if (identity.node_name, identity.cluster_name) != (node_name, cluster_name):
                identity = replace(identity, node_name=node_name, cluster_name=cluster_name)
                write_identity(path, identity)
            directory = cls(path, lock, identity)
            directory.recover_and_clean_up()
        except BaseException:
            lock.release()
            raise
        return directory

    @classmethod
    def open_existing(cls, path: str | Path) -> Self:
        """Open and lock an existing data directory without repairing it, for offline use.

        Raises:
            UsageError: `path` is not a data directory.
        """
        path = Path(path).absolute()
        with wrap_os_errors(path):
            if not (path / IDENTITY_FILE).is_file():
                raise UsageError(f"{path} is not a HeroCtl data directory", hint="check --data-dir")
        lock = lock_dir(path)
        try:
            identity = read_identity(path)
            if identity is None:
                raise UsageError(f"{path} is no longer a data directory")
            return cls(path, lock, identity)
        except BaseException:
            lock.release()
            raise

    def close(self) -> None:
        self._lock.release()

    @property
    def member_id(self) -> str:
        return self.identity.member_id

    @property
    def generations(self) -> Path:
        return self.path / "generations"

    @property
    def generation_directory(self) -> Path:
        if self.header is None:
            raise NodeFault(f"{self.path} does not contain a generation (a cluster's Raft data)")
        return self.generations / self.header.directory_name

    @property
    def spool(self) -> Path:
        return self.path / "spool"

    @property
    def backups(self) -> Path:
        return self.path / "backups"

    @property
    def reports(self) -> Path:
        """The directory with audit reports of the restores on this node."""
        return self.path / "reports"

    def reload(self) -> None:
        """Read CURRENT and the generation header again.

        Other threads see either the old header or the new one.

        Raises:
            Damaged: CURRENT and the header do not match.
        """
        self.header = self._read_current_header()

    def _read_current_header(self) -> Header | None:
        current = self.path / "CURRENT"
        if not current.exists():
            if self.identity.cluster_id is not None and not self.is_leaving:
                raise Damaged(
                    f"{current} is missing, but this node belongs to a cluster",
                    hint=f"write the name of the newest directory in {self.generations} into it, "
                    "or move the data directory aside and let this node join as a new member",
                )
            return None
        name = read_current_generation_name(current)
        file = self.generations / name / "header.json"
        if not file.parent.exists() and self._has_recorded_leaving_generation():
            # The process was killed right after the rename; `recover_and_clean_up` finishes the
            # job.
            return None
        header = read_header(file)
        if header.directory_name != name:
            raise Damaged(
                f"{file} is the header of {header.directory_name}, but CURRENT names {name}"
            )
        return header

    # -- Generations

    def bootstrap_cluster(
        self,
        cluster_name: str,
        members: Mapping[str, tuple[str, str]],
        before_switch: Callable[[Header], None] = lambda _: None,
    ) -> Header:
        """Create generation 1 of a new cluster.

        `members` maps the id of each initial voter to its name and address. `before_switch` is
        called when the generation is written, but a start would not use it yet.
        """
        specs = {m: MemberSpec(name, address, voter=True) for m, (name, address) in members.items()}
        header = Header(
            cluster_id=self.new_id(),
            cluster_name=cluster_name,
            lineage=(Generation(1, self.new_id()[:16]),),
            members=Configuration(specs),
            origin="bootstrap",
            created_at=rfc3339(time.time_ns() // 1_000_000),
        )
        self._create_generation(header)
        before_switch(header)
        self.make_current(header)
        return header

    def adopt_generation(self, value: Mapping[str, Any]) -> Header:
        """Create the generation of the cluster that this node joins, with an empty log."""
        header = parse_header({**value, "origin": "join"})
        self._create_generation(header)
        self.make_current(header)
        return header

    def _create_generation(self, header: Header) -> None:
        directory = self.generations / header.directory_name
        with wrap_os_errors(directory):
            # Remove an attempt that never updated CURRENT.
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(mode=0o700)
            (directory / "dumps").mkdir(mode=0o700)
        RaftLog.create(directory / "log").close()
        self.write_header(directory, header)

    def write_header(self, directory: Path, header: Header) -> None:
        """Durably write header.json, the last step in creating a generation's directory."""
        write_json(directory / "header.json", header.to_value())
        fsync_dir(directory)
        fsync_dir(directory.parent)

    def make_current(self, header: Header) -> None:
        """Atomically point CURRENT at the generation described by `header`."""
        if self.header is not None:
            _start_retention_period(self.generation_directory)
        write_owned_file(self.path / "CURRENT", f"{header.directory_name}\n".encode())
        self._markers.clear()
        self.reload()
        self.copy_cluster_id_to_identity_file()

    def copy_cluster_id_to_identity_file(self) -> None:
        """Copy the header's cluster id into node.json.

        This keeps a directory whose CURRENT was lost from being mistaken for an empty one.
        """
        cluster_id = None if self.header is None else self.header.cluster_id
        if self.identity.cluster_id != cluster_id:
            self.identity = replace(self.identity, cluster_id=cluster_id)
            write_identity(self.path, self.identity)

    def quarantine_generation(self) -> Path:
        """Move the current generation (the node's Raft data) into quarantine/.

        Returns the new path. The node then gets a new member id and can join a restored cluster. If
        the process is killed after the move, the next `open` completes the remaining steps.
        """
        source = self.generation_directory
        quarantine = self.path / "quarantine"
        target = self._find_unused_path(quarantine, source.name)
        _start_retention_period(source)
        with wrap_os_errors(target):
            source.rename(target)
        fsync_dir(quarantine)
        fsync_dir(self.generations)
        self._reset_to_empty_node()
        return target

    def discard_empty_generation(self) -> None:
        """Undo `adopt_generation` for a node whose log is still empty, and take a new member id.

        Each step leaves a valid directory, so a crash needs no repair. The node is still joining
        until CURRENT is deleted, and empty from then on.
        """
        generation = self.generation_directory
        self.identity = replace(self.identity, member_id=self.new_id(), cluster_id=None)
        write_identity(self.path, self.identity)
        with wrap_os_errors(self.path):
            (self.path / "CURRENT").unlink()
        fsync_dir(self.path)
        self.reload()
        shutil.rmtree(generation, ignore_errors=True)

    def _reset_to_empty_node(self) -> None:
        with wrap_os_errors(self.path):
            (self.path / "CURRENT").unlink(missing_ok=True)
        fsync_dir(self.path)
        self.identity = replace(self.identity, member_id=self.new_id(), cluster_id=None)
        write_identity(self.path, self.identity)
        self.clear_marker("contested")
        self.clear_marker("frozen")
        self.reload()

    def _find_unused_path(self, directory: Path, stem: str) -> Path:
        counter = 1
        while (directory / f"{stem}-{counter}").exists():
            counter += 1
        return directory / f"{stem}-{counter}"

    def set_join_address(self, address: str) -> None:
        """Durably record the address of a member of the cluster that this node should join.

        Raises:
            RecoveryError: The directory already belongs to a cluster.
        """
        check_can_join(self.path, self.header, address)
        self.write_marker("join", {"address": address})

    # -- Marker files

    def write_marker(self, name: str, value: Mapping[str, Any]) -> None:
        """Durably write the marker file NAME.json, which keeps a flag across restarts.

        The current restore id is added to `value` under the key `of`.
        """
        value = {**value, "of": None if self.header is None else self.header.restore_id}
        write_json(self.path / f"{name}.json", value)
        self._markers[name] = value

    def read_marker(self, name: str) -> dict[str, Any] | None:
        """Return a marker's content, or None if it is missing or for another generation."""
        if name not in self._markers:
            file = self.path / f"{name}.json"
            self._markers[name] = read_json(file) if file.exists() else None
        value = self._markers[name]
        if value is None or name not in _PER_GENERATION_MARKERS:
            return value
        return value if self._is_for_current_generation(value) else None

    def clear_marker(self, name: str) -> None:
        with wrap_os_errors(self.path):
            (self.path / f"{name}.json").unlink(missing_ok=True)
        fsync_dir(self.path)
        self._markers[name] = None

    def _is_for_current_generation(self, marker: Mapping[str, Any]) -> bool:
        return self.header is None or marker.get("of") == self.header.restore_id

    def record_failed_disk_write(self, reason: str) -> None:
        """Block restarts until the next reboot, after a failed fsync.

        Until then, the page cache may show data that never reached the disk.
        """
        self.write_marker("suspect", {"boot_id": portable.read_boot_id(), "reason": reason})

    def get_own_departures(self) -> tuple[tuple[str, str], ...]:
        """Return the record of this node leaving its old cluster for a restored one, if any.

        Each pair holds the node's old member id and the id of the restore that the node left for.
        Peers receive the pairs in the handshake.
        """
        marker = self.read_marker("left")
        if not marker:
            return ()
        departure = (str(marker["member_id"]), str(marker["restore_id"]))
        return (departure,)

    def record_departures(self, departures: tuple[tuple[str, str], ...]) -> None:
        """Record which members left the pre-restore cluster to join this restored one.

        Each pair in `departures` holds an old member id and the id of the restore that the member
        left for. Only departures for this restore count, or two forks could both be confirmed by
        the same voters.
        """
        if self.header is None or not self.header.parent_voters:
            return
        departed = {m for m, restore_id in departures if restore_id == self.header.restore_id}
        known = self._read_departed_members()
        remaining_voters = self.header.parent_voters - known
        if departed & remaining_voters:
            value = {"restore_id": self.header.restore_id, "members": sorted(known | departed)}
            self.write_marker("parent_left", value)

    def get_departed_parent_voters(self) -> frozenset[str]:
        """Return the members that can never again vote in the cluster from before the restore.

        These are the members that reported leaving that cluster, and the restored node itself,
        whose data directory now serves the restored cluster.
        """
        if self.header is None:
            return frozenset()
        own_ids = {m for m, r in self.get_own_departures() if r == self.header.restore_id}
        return frozenset(self._read_departed_members() | own_ids | set(self.header.members.members))

    def _read_departed_members(self) -> set[str]:
        marker = self.read_marker("parent_left")
        if marker is None or self.header is None or marker["restore_id"] != self.header.restore_id:
            return set()
        return set(marker["members"])

    @property
    def is_leaving(self) -> bool:
        """Whether this node began to leave its cluster for a restored one and has not finished."""
        marker = self.read_marker("left")
        return (
            marker is not None
            and self._has_recorded_leaving_generation()
            and self._is_for_current_generation(marker)
        )

    def _has_recorded_leaving_generation(self) -> bool:
        marker = self.read_marker("left")
        return marker is not None and marker["member_id"] == self.member_id

    # -- Startup

    def recover_and_clean_up(self) -> None:
        """Finish interrupted operations, and delete partial files and old generations."""
        self.check_no_failed_write()
        self.check_not_removed()
        self._recover_restore_receipt()
        self.finish_leaving_generation()
        self.copy_cluster_id_to_identity_file()
        # The process may be killed right after this.
        shutil.rmtree(self.spool, ignore_errors=True)
        with suppress(OSError):
            self.spool.rmdir()  # An interrupted command may have left it empty and private to root.
        ensure_subdirectory(self.spool)
        with wrap_os_errors(self.backups):
            # An interrupted run starts again under another name, so nothing would replace these.
            for partial in self.backups.glob(f"*.tar.gz{PARTIAL_SUFFIX}"):
                partial.unlink()
        for parent in (self.generations, self.path / "quarantine"):
            with wrap_os_errors(parent):
                self._delete_old_generations(parent)

    def _recover_restore_receipt(self) -> None:
        """Write receipt.json, the record of the last restore, if a crash prevented that.

        Without the file, a later restore of the same archive would not count as a new restore,
        although the node has run since.
        """
        if self.header is None:
            return
        generation_receipt = self.generation_directory / GENERATION_RECEIPT_FILE
        if not generation_receipt.exists():
            return
        receipt = read_json(generation_receipt)
        if read_receipt(self.path).get("restore_id") != receipt.get("restore_id"):
            write_json(self.path / RECEIPT_FILE, receipt)

    def check_no_failed_write(self) -> None:
        """Raise NodeFault if a write to this directory has failed since the last reboot."""
        suspect = self.read_marker("suspect")
        if suspect is None:
            return
        if suspect.get("boot_id") == portable.read_boot_id():
            raise NodeFault(
                f"{self.path} may be inconsistent after a failed write: {suspect.get('reason')}",
                hint="check the disk, reboot the machine, then start the node again",
            )
        self.clear_marker("suspect")

    def check_not_removed(self) -> None:
        """Raise RecoveryError if this member was removed from its cluster."""
        check_not_removed(self.path, self.identity.cluster_name, self.read_marker("removed"))

    def finish_leaving_generation(self) -> None:
        """Finish setting the old cluster's data aside, if a crash interrupted that step."""
        if self.is_leaving:
            if self.header is not None:
                self.quarantine_generation()
            else:
                self._reset_to_empty_node()

    def _delete_old_generations(self, directory: Path) -> None:
        current = self.header.directory_name if self.header else ""
        retired = (path for path in directory.iterdir() if path.is_dir() and path.name != current)
        for path in select_expired_safety_copies(retired):
            shutil.rmtree(path)


def _start_retention_period(directory: Path) -> None:
    """Set a retired generation's modification time, which starts its retention period.

    No file inside it is changed, because it may be needed as evidence.
    """
    with wrap_os_errors(directory):
        os.utime(directory)
