"""Scenarios of a service with `SnapshotHooks.sqlite`, in WAL mode and with a rollback journal.

The power fails while the member adopts a file, which writes first its application id and then the
record `hooks/file-NAME`, during saves, and during the loads after a restore and of a lost file. The
node is the first to open the file afterwards. It must start without a question to the operator,
with every acknowledged order and save, and must again know its file from another one.
"""

from __future__ import annotations

import io
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Final
from unittest.mock import patch

from heroctl_core import ControlPlane, generate_key_file, restore
from heroctl_core.base.files.names import PARTIAL_SUFFIX
from heroctl_core.errors import PartialCopy
from heroctl_core.state import saved_copy

from .. import sqlite_service
from ..machine import Machine
from ..model import DiskModel
from ..recorder import record
from ..service import CLUSTER
from ..sqlite_service import SqliteService
from ..states import State
from . import SCENARIOS, find_violations
from .hooks import RETRY_FILE, UNSAVED, read_stored_orders
from .recording import Recording


def record_adoption(machine: Machine, journal_mode: str) -> Recording:
    """Open a new data directory beside a file of two chunks, and save that for a snapshot."""
    service = _create_service(machine, journal_mode)
    service.add("first", saved_copy.CHUNK_BYTES)

    def check(state: State) -> None:
        with service.open() as plane:
            copies = [] if "saved" in state.output else [None]
            _check_orders(service, plane, state, ["first"], [*copies, "first"])
        assert _list_replaced_orders(service) == []

    return Recording(_record_program(machine, service, "save"), check, _is_record_pending)


def record_creation(machine: Machine, journal_mode: str) -> Recording:
    """Create the file after `open`, so that the first save adopts it."""
    service = _create_service(machine, journal_mode)

    def check(state: State) -> None:
        with service.open() as plane:
            service.connect().close()
            files = [] if "created" in state.output else [""]
            copies = [] if "saved" in state.output else [None]
            _check_orders(service, plane, state, [*files, "first"], [*copies, "first"])
        assert _list_replaced_orders(service) == []

    return Recording(_record_program(machine, service, "create"), check, _is_record_pending)


def record_deploy(machine: Machine, journal_mode: str) -> Recording:
    """Replace the recipe with the built-in, beside a file that is newer than the recipe's copy."""
    service = _create_service(machine, journal_mode)
    service.add("old")
    service.open(uses_recipe=True).close()
    service.add("unsaved")

    def check(state: State) -> None:
        with service.open() as plane:
            _check_orders(service, plane, state, [UNSAVED], ["old"])
        assert _list_replaced_orders(service) == []

    return Recording(_record_program(machine, service, "start"), check, _is_record_pending)


def record_online_restore(machine: Machine, journal_mode: str) -> Recording:
    """Restore a running node, whose file has an order that no copy has."""
    service = _prepare_load(machine, journal_mode)

    def check(state: State) -> None:
        with service.open() as plane:
            if plane.status().epoch == 1:
                assert "restored" not in state.output, "the node has the state before the restore"
                assert service.orders == UNSAVED, "the file has changed without a restore"
                plane.snapshot.restore(service.archive, confirm_cluster=CLUSTER)
            _check_orders(service, plane, state, ["new"], ["new"])
        assert _list_replaced_orders(service) == [UNSAVED]

    return Recording(_record_program(machine, service, "restore"), check, _is_record_pending)


def record_restored_start(machine: Machine, journal_mode: str) -> Recording:
    """Start a new, restored data directory beside a file with other orders."""
    service = _prepare_load(machine, journal_mode)
    shutil.rmtree(service.data_dir)
    restore(
        service.archive,
        data_dir=service.data_dir,
        key_file=service.key_file,
        confirm_cluster=CLUSTER,
    )

    def check(state: State) -> None:
        with service.open() as plane:
            _check_orders(service, plane, state, ["new"], ["new"])
        assert _list_replaced_orders(service) == [UNSAVED]

    return Recording(_record_program(machine, service, "start"), check, _is_record_pending)


def record_lost_file(machine: Machine, journal_mode: str, *, is_recreated: bool) -> Recording:
    """Start without the file and its directory, or with a new file that has only the table."""
    service = _create_service(machine, journal_mode)
    service.add("first", 3000)
    service.open().close()
    service.delete_file()
    if is_recreated:
        service.connect().close()
    else:
        service.file.parent.rmdir()

    def check(state: State) -> None:
        with service.open() as plane:
            _check_orders(service, plane, state, ["first"], ["first"])
        assert _list_replaced_orders(service) == []

    return Recording(_record_program(machine, service, "start"), check)


_RECORDERS: Final[dict[str, Callable[..., Recording]]] = {
    "adoption": record_adoption,
    "creation": record_creation,
    "deploy": record_deploy,
    "restore": record_online_restore,
    "start": record_restored_start,
    "missing": partial(record_lost_file, is_recreated=False),
    "recreated": partial(record_lost_file, is_recreated=True),
}
SQLITE_SCENARIOS: Final = {
    f"{label}-{name}": partial(recorder, journal_mode=journal_mode)
    for name, recorder in _RECORDERS.items()
    for label, journal_mode in (("wal", "wal"), ("journal", "delete"))
}


def find_sqlite_violations(name: str, sample: int | None = None) -> Iterator[str]:
    """Run one of `SQLITE_SCENARIOS` with `find_violations`."""
    with patch.dict(SCENARIOS, SQLITE_SCENARIOS):
        yield from find_violations(name, sample)


def _is_record_pending(state: State) -> bool:
    """Check whether the power has failed after the file has changed, and before its record."""
    return state.has_lost_all and "rename to home/state/hooks/file-shop" in state.description


def _create_service(machine: Machine, journal_mode: str) -> SqliteService:
    service = SqliteService(journal_mode, machine.home, machine.directory)
    service.file.parent.mkdir()
    generate_key_file(service.key_file)
    return service


def _prepare_load(machine: Machine, journal_mode: str) -> SqliteService:
    """Return a stopped service with the orders "old unsaved", and a snapshot with "new"."""
    service = _create_service(machine, journal_mode)
    service.add("new", 1100)
    with service.open() as plane:
        plane.snapshot.save(service.archive)
        with closing(service.connect()) as db:
            db.execute("update orders set item = 'old', scan = null")
    service.add("unsaved")
    return service


def _record_program(machine: Machine, service: SqliteService, action: str) -> DiskModel:
    with record(machine.disk, machine.env) as recorder:
        recorder.run([sys.executable, "-m", sqlite_service.__name__, action, *service.arguments])
    return recorder.model


def _list_replaced_orders(service: SqliteService) -> list[str]:
    files = (file for file in service.replaced.glob("*") if file.suffix != PARTIAL_SUFFIX)
    # A repeated load keeps whatever the interrupted one had left, which must be intact too.
    kept = {file.name: service.parse_orders(file.read_bytes()) for file in files}
    return [orders for name, orders in kept.items() if name != RETRY_FILE]


def _check_orders(
    service: SqliteService,
    plane: ControlPlane,
    state: State,
    files: list[str],
    copies: list[str | None],
) -> None:
    """Check the file and the copy, given what each may have had before the order "later"."""
    later = f"{files[-1]} later"
    orders = service.orders
    allowed = [later] if "added" in state.output else [*files, later]
    assert orders in allowed, f"the file has {orders!r}"
    stored = read_stored_orders(plane, service.parse_orders)
    allowed_copies = [later] if "closed" in state.output else [*copies, orders]
    assert stored in allowed_copies, f"the copy has {stored!r}"
    if stored is not None:
        _check_other_file_is_refused(service, plane)
    plane.snapshot.save(io.BytesIO())
    stored = read_stored_orders(plane, service.parse_orders)
    assert stored == orders, f"the next save has left the copy with {stored!r}"


def _check_other_file_is_refused(service: SqliteService, plane: ControlPlane) -> None:
    directory = service.file.parent
    own = directory.rename(directory.with_name("own"))
    directory.mkdir()
    service.add("foreign")
    try:
        with suppress(PartialCopy):
            plane.snapshot.save(io.BytesIO())
            raise AssertionError("another file was saved over the copy")
    finally:
        shutil.rmtree(directory)
        own.rename(directory)
