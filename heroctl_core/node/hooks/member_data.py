"""Load and save one member's data with the functions of a `SnapshotHooks`.

`data_rules.py` decides the steps, and `data_thread.py` calls them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from ...base.clock import rfc3339
from ...errors import FileFault, NotApplied
from ...raft.datadir.checks import read_receipt
from ...raft.datadir.data_marker import DataMarker, read_data_marker, write_data_marker
from ...services.backup_records.backup_store import read_restored_revision
from ...services.backup_records.declarations import RESTORED
from ...services.backup_records.milestones import find_milestone
from ...state import saved_copy
from ...state.saved_copy import Head
from .calls import HookCalls
from .copy_writer import CopyWriter
from .data_adapter import HookFailed, NotCreated, PresentData
from .data_rules import DataFacts, DataStep, choose_initial_marker, choose_step, is_load_certain
from .file_record import FileRecord
from .replaced_files import keep_data_before_retry, keep_replaced_data

if TYPE_CHECKING:
    from ...raft.datadir.directory import DataDirectory
    from ...raft.runtime import Runtime
    from ...services.catalogue import Catalogue
    from ...state.table_view import TableView
    from .snapshot_hooks import SnapshotHooks

log = logging.getLogger("heroctl.extensions")


class Overtaken(Exception):
    """A restore or the closing of the node has ended a step. Nothing needs to be repaired."""


class MemberData:
    """One member's side of a `SnapshotHooks`. Only one thread may load or serialize.

    Attributes:
        name: The name of the extension.
        marker: The marker that holds for this process.
        is_closed: Whether the node has closed. Another process may own the data directory then.
    """

    def __init__(
        self,
        hooks: SnapshotHooks,
        runtime: Runtime,
        catalogue: Catalogue,
        directory: DataDirectory,
        calls: HookCalls,
    ) -> None:
        """Read the marker. Call this before the runtime starts, so that an empty node shows."""
        self.name = hooks.name
        self.is_closed = False
        self._hooks = hooks
        self._runtime = runtime
        self._catalogue = catalogue
        self._data_dir = data_dir = directory.path
        self._writer = CopyWriter(hooks, runtime, catalogue)
        record = FileRecord(data_dir, hooks.name)
        self._adapter = hooks._create_adapter(record, calls, directory.spool, self._writer)
        self._last_save: tuple[object, Head | None] | None = None  # The data's version and copy.
        self.marker = read_data_marker(data_dir, hooks.name)
        initial = choose_initial_marker(
            self.marker, on_disk=hooks._on_disk, is_node_empty=runtime.header is None
        )
        if initial is not None:
            self._set_marker(initial)
        self._is_resuming = initial is not None and initial.is_set_aside

    def check_at_start(self) -> None:
        """Make a load due if the data is lost, and that load would replace nothing.

        Raises:
            NodeFault: The data may be lost, and the operator must choose.
        """
        facts = self.gather_facts()
        facts = replace(facts, continues=self._read_continues(facts.restored))
        if is_load_certain(facts):
            return
        if self._adapter.check_at_start(self._get_restored(), has_copy=facts.head is not None):
            self._set_marker(DataMarker())

    def _get_restored(self) -> int | None:
        return None if self.marker is None else self.marker.restored

    def close(self) -> None:
        """Close what the loads and saves have opened. Call this on their thread."""
        self._adapter.close()

    def gather_facts(self) -> DataFacts:
        """Return the facts in this node's state. This never blocks."""
        restored = read_restored_revision(self._catalogue.backups)
        return DataFacts(marker=self.marker, head=self._writer.read_head(), restored=restored)

    def mark_outdated(self) -> None:
        """Mark the copy as outdated, unless this member's data is older than the copy."""
        if self.gather_facts().is_loaded and not self.is_closed:
            self._writer.mark_outdated()

    # -- Loading

    def catch_up(self) -> bool:
        """Make the data belong to the latest restore, and return whether a copy was loaded.

        Raises:
            Overtaken: There is no quorum, or the node has closed.
            HookFailed, HeroctlError: The load has failed.
        """
        facts, rows = self._read_latest_facts()
        step = choose_step(facts)
        if step in (DataStep.WAIT, DataStep.SAVE):  # The node had not applied its whole log.
            return False
        is_outdated = rows.get(saved_copy.OUTDATED) is not None
        if step is DataStep.LOAD:
            assert facts.head is not None
            self._load(rows, facts.head, facts.restored)
            if is_outdated:
                log.warning(
                    "extension %s has loaded an outdated copy, saved at %s: a later save failed "
                    "or was interrupted",
                    self.name,
                    rfc3339(facts.head.saved_ms),
                )
        else:
            if is_outdated and facts.head is None and step is DataStep.KEEP:
                log.warning("extension %s has no copy to load: no save has finished", self.name)
            self._check_not_closed()
            self._adapter.keep(self._get_restored(), facts.restored)
        has_survivor_data = step is DataStep.KEEP_AS_SURVIVOR or facts.is_survivor_saved
        self._set_marker(DataMarker(facts.restored, has_survivor_data))
        self._is_resuming = False
        return step is DataStep.LOAD

    def _read_latest_facts(self) -> tuple[DataFacts, TableView]:
        try:
            view = self._catalogue.reader.view("linearizable")
        except NotApplied as error:
            raise Overtaken(error.message) from error
        rows = view.tables[self._hooks.section]
        restored = find_milestone(view, RESTORED)
        facts = DataFacts(
            marker=self.marker,
            head=saved_copy.read_head(rows),
            restored=restored,
            continues=self._read_continues(restored),
        )
        return facts, rows

    def _read_continues(self, restored: int) -> int | None:
        receipt = read_receipt(self._data_dir)
        return receipt.get("continues") if receipt.get("revision") == restored else None

    def _load(self, rows: TableView, head: Head, restored: int) -> None:
        if self._is_resuming:  # The service may have written more since the last attempt.
            self._set_aside(head, keep_data_before_retry)
            self._is_resuming = False
        elif not (self.marker and self.marker.is_set_aside):
            is_set_aside = self._hooks._on_disk and self._set_aside(head, keep_replaced_data)
            # After a crash from here on, the data may be neither old nor new.
            self._set_marker(DataMarker(is_set_aside=is_set_aside))
        if self._adapter.is_load_atomic:  # If it fails, the service can continue to write.
            self._is_resuming = self.marker is not None and self.marker.is_set_aside
        if (data := saved_copy.join_chunks(rows, head)) is None:
            raise HookFailed("the saved copy is missing a chunk")
        self._check_not_closed()
        self._adapter.deserialize(data, restored)

    def _set_aside(self, head: Head, keep: Callable[[Path, str, PresentData], Path]) -> bool:
        """Keep the present data unless it equals the copy. Return False if there is none."""
        self._check_not_closed()
        if (present := self._adapter.read_present()) is None:
            return False
        self._check_not_closed()
        if present.wal or saved_copy.list_chunk_keys(present.data) != head.chunks:
            path = keep(self._data_dir, self.name, present)
            log.warning("extension %s loads the copy; its earlier data is in %s", self.name, path)
        return True

    def _set_marker(self, marker: DataMarker) -> None:
        self._check_not_closed()
        marker = replace(marker, on_disk=self._hooks._on_disk)
        if marker != self.marker:
            try:
                write_data_marker(self._data_dir, self.name, marker)
            except FileFault:
                if marker.on_disk:  # Data in memory is loaded at every start anyway.
                    raise
            self.marker = marker

    # -- Saving

    def adopt(self) -> None:
        """Record data that the service has created since the start. A follower may never save."""
        facts = self.gather_facts()
        if facts.is_loaded and not self.is_closed:
            self._adapter.adopt(facts.restored)

    def may_have_changed(self) -> bool:
        """Check whether the data may differ from the copy, without calling a hook."""
        return self._last_save != (self._adapter.read_version(), self._writer.read_current_head())

    def serialize(self) -> tuple[Head, bytes | memoryview]:
        """Return the member's data with its head, or raise HookFailed."""
        marker = self.marker
        assert marker is not None and marker.restored is not None, "the data is not loaded"
        self._check_not_closed()
        data = self._adapter.serialize(marker.restored)
        keys = saved_copy.list_chunk_keys(data)
        return Head(keys, marker.restored, marker.has_survivor_data, self._runtime.clock_ms()), data

    def save(self) -> bool:
        """Store the member's data as the cluster's copy, and return whether that has changed.

        Raises:
            Overtaken: A restore has replaced the state, or the node has closed.
            HookFailed, HeroctlError: The save has failed.
        """
        epoch = self._runtime.machine.epoch

        def check_not_overtaken() -> None:
            self._check_not_closed()
            if self._runtime.machine.epoch != epoch or not self.gather_facts().is_loaded:
                raise Overtaken(saved_copy.OVERTAKEN)

        version = self._adapter.read_version()
        try:
            head, data = self.serialize()
        except HookFailed as error:
            if not self.is_yet_to_be_created(error):
                self.mark_outdated()
            raise
        stored = self._writer.write(head, data, check_not_overtaken)
        self._last_save = version, stored
        return stored is head

    def is_yet_to_be_created(self, error: Exception) -> bool:
        """Check whether a save has failed only because the cluster has never had any data."""
        return isinstance(error, NotCreated) and self._writer.read_head() is None

    def _check_not_closed(self) -> None:
        if self.is_closed:
            raise Overtaken("the node is closing")
