"""The restore target for a data directory whose node is stopped or frozen.

The new generation is written to the spool, which every start empties, and is moved into place with
one rename. A killed restore therefore leaves nothing that could be mistaken for a generation.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, cast

from ...base.clock import rfc3339
from ...base.files.atomic import fsync_dir
from ...base.files.os_errors import wrap_os_errors
from ...base.files.ownership import chown_to_match_owner, ensure_subdirectory
from ...crypto.keys import BackupKey
from ...errors import ArchiveError, FileFault, HeroctlError, NodeFault, RecoveryError
from ...raft.datadir.checks import (
    RECEIPT_FILE,
    Receipt,
    read_current_generation_name,
    read_header,
    read_receipt,
)
from ...raft.datadir.directory import GENERATION_RECEIPT_FILE, DataDirectory
from ...raft.datadir.header import RESTORED_INDEX, Header
from ...raft.datadir.identity import Identity, read_json, write_json
from ...raft.datadir.old_files import has_run_without_declaration
from ...raft.datadir.stored_state import StoredState, read_state_until_failure
from ...raft.generations.markers import is_confirmed
from ...raft.interface import Generation
from ...raft.log.entry_log import RaftLog
from ...raft.members.membership import Configuration, MemberSpec
from ...raft.snapshots.writer import write_dump
from ...services.backup_records.declarations import RESTORED
from ...services.backup_records.milestones import find_milestone
from ...state.extensions import SHARED_CONFIG
from ...state.machine import DumpState
from ...state.shared_config import SHARED_CONFIG_KEY
from ...state.sharing import share_table
from ...state.tables import STAGED
from ...state.view import View
from ..facts import TargetFacts
from ..planning.content import replace_shared_config
from ..planning.copies import is_copy
from ..planning.plan import RestorePlan
from ..shared_config import StoredRow, awaits_shared_config, read_copy, rebind_row, write_copy
from .former_generations import write_final_state, write_seen_revisions
from .target import TargetState, note_state_was_replaced

FIRST_TERM: Final = 1

log = logging.getLogger("heroctl.config")


class DataDirTarget:
    """A `RestoreTarget` that writes to a data directory."""

    def __init__(
        self,
        data_dir: DataDirectory | None,
        create: Callable[[], DataDirectory],
        *,
        node_name: str,
        cluster_name: str,
        address: str | None,
        wrapping: Callable[[], BackupKey],
        keys: Sequence[BackupKey] = (),
        is_running: bool = False,
        running_view: View | None = None,
    ) -> None:
        """Create the target.

        Args:
            data_dir: The open data directory, or None if it does not exist yet.
            create: Creates the data directory if it does not exist.
            node_name: The name of the node.
            cluster_name: The name of the cluster.
            address: The address at which other members will reach this node.
            wrapping: Returns the key that wraps the restored keyring.
            keys: The keys that may have sealed the shared configuration.
            is_running: Whether the directory belongs to a running node that restores itself.
            running_view: The state that this running node holds in memory.
        """
        self._opened_dir = data_dir
        self._create_data_dir = create
        self._node_name = node_name
        self._cluster_name = cluster_name
        self._address = address
        self._wrapping = wrapping
        self._keys = keys
        self._is_running = is_running
        self._running_view = running_view
        self._shared_row: bytes | None = None  # the present row, or after `stage` the new one
        self._is_joining = False  # The node has met its cluster, but has no shared row of it yet.

    @property
    def _data_dir(self) -> DataDirectory:
        if self._opened_dir is None:
            raise NodeFault("the data directory is not open")
        return self._opened_dir

    @property
    def spool(self) -> Path:
        return self._data_dir.spool

    @property
    def backups(self) -> Path:
        """The directory for the safety copy."""
        return self._data_dir.backups

    @property
    def reports(self) -> Path:
        return self._data_dir.reports

    def get_wrapping_key(self) -> BackupKey:
        """Return the key that this node will open the keyring with."""
        return self._wrapping()

    # Reading

    def read_state(self) -> TargetState:
        """Read the current state from the data directory, including uncommitted entries."""
        data_dir = self._opened_dir
        if data_dir is None:
            return TargetState(TargetFacts(self._node_name, "", self._cluster_name))
        if data_dir.header is None:
            return TargetState(self._collect_data_dir_facts(data_dir, None))
        try:
            state = read_state_until_failure(
                data_dir.generation_directory, data_dir.header, include_uncommitted=True
            )
        except (ArchiveError, NodeFault, FileFault) as error:
            return TargetState(self._collect_data_dir_facts(data_dir, None, unreadable=str(error)))
        facts = self._collect_data_dir_facts(data_dir, state)
        machine = state.machine
        self._shared_row = machine.get(SHARED_CONFIG, SHARED_CONFIG_KEY)
        self._is_joining = awaits_shared_config(state, data_dir.member_id)
        view = self._drop_needless_rows(machine.view())
        return TargetState(facts, view, state.index, state.term, machine.audit)

    def _drop_needless_rows(self, view: View) -> View:
        """Return a stored state without the rows that would make the archive's a third copy.

        Those are the staged rows of an interrupted online restore, and the rows that a running node
        already holds.
        """
        tables = {kind: table for kind, table in view.tables.items() if not kind.startswith(STAGED)}
        if (running := self._running_view) is not None:
            tables = {kind: share_table(table, running.tables) for kind, table in tables.items()}
        return replace(view, tables=tables)

    def refresh_state(self, stored: TargetState) -> TargetState:
        """Return `stored` unchanged, because nothing writes to a stopped node's directory."""
        return stored

    def read_generation(self, name: str) -> TargetState | None:
        """Read the earlier generation `name`, or return None if it is no longer on disk."""
        path = self._data_dir.generations / name
        if not path.exists():
            return None
        header = read_header(path / "header.json")
        identity = self._data_dir.identity
        state = read_state_until_failure(path, header, include_uncommitted=True)
        facts = replace(
            _describe_node_identity(identity, header),
            cluster_name=header.cluster_name,
            members=state.configuration,
            unapplied=state.unapplied.describe() if state.unapplied else None,
        )
        return TargetState(
            facts, state.machine.view(), state.index, state.term, state.machine.audit
        )

    def _collect_data_dir_facts(
        self, data_dir: DataDirectory, state: StoredState | None, unreadable: str | None = None
    ) -> TargetFacts:
        header = data_dir.header
        identity = data_dir.identity
        receipt = read_receipt(data_dir.path)
        facts = replace(
            _describe_node_identity(identity, header), receipt=receipt, runs=self._is_running
        )
        if header is None:
            return facts
        members = header.members if state is None else state.configuration
        fence, term, index = _find_voters_to_fence(data_dir, header, members, state)
        facts = replace(
            facts,
            members=members,
            fence=fence,
            known_term=term,
            known_index=index,
            unreadable=unreadable,
            unfinished=_read_interrupted_restore_receipt(data_dir, receipt),
        )
        if state is None:
            link = receipt.get("generation"), receipt.get("restore_id")
            return replace(facts, is_rehearsal=link in facts.lineage and "rehearsal" in receipt)
        view = state.machine.view()
        # The commit index on the disk of a running node may be behind the one in its memory.
        applied_revision = 0 if self._running_view is None else self._running_view.revision
        return replace(
            facts,
            _committed_revision=max(state.committed_revision, applied_revision),
            _restored_revision=find_milestone(view, RESTORED),
            _log_end=(state.term, state.index),
            doubtful=state.doubtful,
            unapplied=state.unapplied.describe() if state.unapplied else None,
            revision=view.revision,
            epoch=view.epoch,
            time_ms=view.time_ms,
            counts={kind: view.count(kind) for kind in view.kinds},
            untouched=_is_restored_but_never_started(header, state),
            is_rehearsal=state.machine.is_rehearsal,
        )

    # Writing

    def prepare(self) -> None:
        """Create the data directory and its subdirectories, and clean up earlier attempts."""
        if self._opened_dir is None:
            self._opened_dir = self._create_data_dir()
            if self._opened_dir.header is not None:
                raise RecoveryError(
                    f"{self._opened_dir.path} was empty when the restore was planned, but "
                    "no longer is",
                    hint="run the restore again: the new plan shows what would be lost",
                )
        else:
            self._opened_dir.check_no_failed_write()
            self._opened_dir.finish_leaving_generation()
            if not self._is_running:
                for leftover in self.spool.glob("*"):  # Killed restores leave files here.
                    shutil.rmtree(leftover, ignore_errors=True)
        for path in (self.spool, self.backups, self._data_dir.generations):
            with wrap_os_errors(path):
                path.mkdir(mode=0o700, exist_ok=True)
        chown_to_match_owner(self._data_dir.path, self._data_dir.path)

    def stage(self, plan: RestorePlan, state: DumpState) -> None:
        """Write the new generation to the spool, removing it again on failure."""
        header = self._build_generation_header(plan)
        self._shared_row = self._choose_shared_row(plan, state.view)
        state = replace(state, view=replace_shared_config(state.view, self._shared_row))
        staged = self.spool / header.directory_name
        try:
            self._write_generation(staged, header, plan, state)
        except BaseException:
            shutil.rmtree(staged, ignore_errors=True)  # Free the space in case the disk is full.
            raise

    def _choose_shared_row(self, plan: RestorePlan, restored: View) -> bytes | None:
        """Return the shared configuration of the new generation.

        Only an empty directory of the same name takes the archive's, so a copy of production never
        uses production's destinations or alert channels. A node that waits to join the archive's
        cluster counts as empty.
        """
        cluster_id = plan.present.cluster_id
        row = self._shared_row
        if plan.is_rehearsal:
            return None
        if plan.options._shared_row is not None:
            return plan.options._shared_row
        is_joining_source = self._is_joining and cluster_id == plan.archive.header.cluster_id
        if cluster_id is None or is_joining_source:
            is_renamed = is_copy(plan.archive.header, plan.present)
            return None if is_renamed else restored.get(SHARED_CONFIG, SHARED_CONFIG_KEY)
        if row is None:  # The state may be unreadable, or the row not yet published.
            try:
                copy = read_copy(self._data_dir.path)
            except (ArchiveError, FileFault) as error:
                log.warning("the shared configuration cannot be kept: %s", error)
                return None
            row = None if copy is None else copy.row
        if row is None or plan.cluster_id == cluster_id:
            return row
        present = StoredRow(row, (cluster_id, plan.cluster_name))
        return rebind_row(present, plan.cluster_id, self._keys)

    def _write_generation(
        self, staged: Path, header: Header, plan: RestorePlan, state: DumpState
    ) -> None:
        # If root is interrupted, the service must be able to delete these directories.
        for directory in (staged, staged / "dumps", staged / "log"):
            ensure_subdirectory(directory)
        ref = write_dump(
            staged / "dumps",
            lineage=header.lineage,
            index=RESTORED_INDEX,
            term=FIRST_TERM,
            configuration=header.members.encode(),
            state=state,
            pause=lambda: None,
            is_fresh=True,
        )
        RaftLog.create(staged / "log", dump=ref).close()
        write_json(staged / GENERATION_RECEIPT_FILE, plan.receipt())
        write_seen_revisions(staged, plan.stored)
        write_final_state(staged, plan.options._final)
        write_json(staged / "header.json", header.to_value())  # This also syncs the directory.
        chown_to_match_owner(staged, self._data_dir.path)

    def note_progress(self) -> None:
        """Do nothing, because a staged generation does not expire."""

    def publish(self, plan: RestorePlan) -> None:
        """Move the staged generation into the generations directory with one rename."""
        name = f"{plan.generation}-{plan.restore_id}"
        target = self._data_dir.generations / name
        with wrap_os_errors(target):
            (self.spool / name).rename(target)
        fsync_dir(target.parent)
        fsync_dir(self.spool)

    def switch(self, plan: RestorePlan, over: TargetState | None = None) -> int:
        """Make the new generation current. There are no writers that could prevent this."""
        chown_to_match_owner(self._data_dir.path, self._data_dir.path)
        header = self._build_generation_header(plan)
        try:
            self._data_dir.make_current(header)
        except HeroctlError as error:
            if self._is_current(header):
                note_state_was_replaced(error, is_running=plan.present.runs)
            raise
        return plan.revision

    def _is_current(self, header: Header) -> bool:
        """Check whether the file CURRENT is known to name this generation."""
        try:
            name = read_current_generation_name(self._data_dir.path / "CURRENT")
        except HeroctlError:
            return False
        return name == header.directory_name

    def get_replaced_state(self, before: TargetState) -> TargetState:
        """Return `before`, because nothing writes to a stopped node's directory."""
        return before

    def write_receipt(self, receipt: Receipt) -> None:
        """Update the files that mirror the new generation, then mark the restore as complete.

        This is the only step of a run that finishes an interrupted restore.
        """
        if not self._is_running:  # A running node maintains these files itself.
            self._data_dir.copy_cluster_id_to_identity_file()
            row = self._shared_row
            cluster = (receipt["cluster_id"], self._cluster_name)
            write_copy(self._data_dir.path, None if row is None else StoredRow(row, cluster))
        write_json(self._data_dir.path / RECEIPT_FILE, receipt)
        chown_to_match_owner(self._data_dir.path, self._data_dir.path)

    def _build_generation_header(self, plan: RestorePlan) -> Header:
        identity = self._data_dir.identity
        address = self._address or _get_member_address(plan, identity.member_id)
        spec = MemberSpec(identity.node_name, address, voter=True)
        return Header(
            cluster_id=plan.cluster_id,
            cluster_name=plan.cluster_name,
            lineage=tuple(Generation(number, restore_id) for number, restore_id in plan.lineage),
            members=plan.present.members.for_restored_member(identity.member_id, spec),
            origin="restore",
            created_at=rfc3339(plan.now_ms),
            parent=plan.parent,
            known_term=plan.present.known_term if plan.parent.members else 0,
            known_index=plan.present.known_index if plan.parent.members else 0,
        )


def _describe_node_identity(identity: Identity, header: Header | None) -> TargetFacts:
    facts = TargetFacts(identity.node_name, identity.member_id, identity.cluster_name)
    if header is None:
        return facts
    lineage = tuple((g.number, g.restore_id) for g in header.lineage)
    return replace(facts, cluster_id=header.cluster_id, lineage=lineage)


def _get_member_address(plan: RestorePlan, member_id: str) -> str:
    spec = plan.present.members.members.get(member_id)
    return "" if spec is None else spec.address


def _find_voters_to_fence(
    data_dir: DataDirectory, header: Header, members: Configuration, state: StoredState | None
) -> tuple[Configuration, int, int]:
    """Return the voters to fence off, and the term and index of their last known entry.

    If the current generation itself comes from a restore that has not yet been confirmed, these are
    the voters from before that earlier restore. They may still come back, even though this node is
    the only member of the current generation.
    """
    is_standalone = not any(spec.address for spec in members.members.values())
    if not (is_confirmed(data_dir) or (is_standalone and has_run_without_declaration(data_dir))):
        return header.parent, header.known_term, header.known_index
    voters = Configuration({m: s for m, s in members.members.items() if s.voter})
    if state is None:
        return voters, 0, 0
    return voters, state.last_term, state.last_index


def _is_restored_but_never_started(header: Header, state: StoredState) -> bool:
    """Return whether a restored generation was never started, which would add a log entry."""
    return header.origin == "restore" and state.last_index == RESTORED_INDEX


def _read_interrupted_restore_receipt(data_dir: DataDirectory, receipt: Receipt) -> Receipt:
    """Return the receipt of a restore that was killed just before completion, or {}.

    Such a restore has written its receipt into the new generation, but not yet into the data
    directory.
    """
    path = data_dir.generation_directory / GENERATION_RECEIPT_FILE
    generation_receipt = cast("Receipt", read_json(path) if path.exists() else {})
    return (
        {}
        if generation_receipt.get("restore_id") == receipt.get("restore_id")
        else generation_receipt
    )
