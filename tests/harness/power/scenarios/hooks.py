"""Scenarios of a service whose own functions save and load its file. `sqlite.py` has the built-in.

In each, the program then adds the order "later" and closes, which saves again. A start must not
undo that order. The file is a SQLite database with the functions of 0.12.0's manual, or a plain
file, which a power failure can leave half loaded.

The power fails during a save, and during the loads after an online restore, an offline restore and
a failed load. The service's file must be whole, an acknowledged save must be stored, and an
interrupted load must be repeated. The replaced data must still be in `hooks/replaced-NAME/`, where
the next start may overwrite only the file `retry`.
"""

from __future__ import annotations

import io
import shutil
import sys
from collections.abc import Callable
from typing import Final

from heroctl_core import ControlPlane, generate_key_file, restore
from heroctl_core.base.files.names import PARTIAL_SUFFIX
from heroctl_core.state import saved_copy
from tests.harness.polling import wait

from ..machine import Machine
from ..model import DiskModel
from ..recorder import record
from ..service import CLUSTER, Service
from ..states import State
from .recording import Recording

_PROGRAM: Final = (sys.executable, "-m", "tests.harness.programs.power_hooks_program")
UNSAVED: Final = "old unsaved"  # The orders that a load replaces.
RETRY_FILE: Final = "retry"


def record_save(machine: Machine) -> Recording:
    """Open a new data directory beside a file of two chunks, and save that for a snapshot."""
    service = _create_service(machine, "sqlite")
    service.shop.add("first", saved_copy.CHUNK_BYTES)

    def check(state: State) -> None:
        with service.open() as plane:
            assert service.load_count == 0, "the start has replaced the file with the copy"
            _check_orders(service, plane, state, "first", needs_copy=bool(state.output))

    def is_replacing_copy(state: State) -> bool:
        return state.has_lost_all and state.output.split()[-1:] == ["added"]

    return Recording(_record_program(machine, service, "save"), check, is_replacing_copy)


def record_online_restore(machine: Machine) -> Recording:
    """Restore a running node, whose SQLite file has an order that no copy has."""
    service = _prepare_load(machine, "sqlite")

    def check(state: State) -> None:
        with service.open() as plane:
            if plane.status().epoch == 1:
                assert not state.output, "the restore has succeeded, but the node has the old state"
                assert service.shop.orders == UNSAVED, "the file has changed without a restore"
                plane.snapshot.restore(service.archive, confirm_cluster=CLUSTER)
            _check_load(service, plane, state)

    return Recording(_record_program(machine, service, "restore"), check)


def record_restored_start(machine: Machine) -> Recording:
    """Start a new, restored data directory beside a plain file with other orders."""
    service = _prepare_restored_start(machine)

    def check(state: State) -> None:
        with service.open() as plane:
            _check_load(service, plane, state)

    return Recording(_record_program(machine, service, "start"), check, _is_half_loaded)


def record_repeated_load(machine: Machine) -> Recording:
    """Start again after a failed load, since which the service has added an order."""
    service = _prepare_restored_start(machine)
    with service.open(can_load=False):
        wait(lambda: service.load_count)
    service.shop.add("between")
    orders = service.shop.orders

    def check(state: State) -> None:
        # This comes before the start, which may overwrite the file with a half-finished load.
        if service.shop.orders != orders:
            retry = service.replaced / RETRY_FILE
            assert retry.exists(), "the repeated load has not kept the data"
            assert service.parse_orders(retry.read_bytes()) == orders
        with service.open() as plane:
            _check_load(service, plane, state)

    return Recording(_record_program(machine, service, "start"), check, _is_half_loaded)


def _is_half_loaded(state: State) -> bool:
    """Check whether the first page of the plain file is loaded, and the second is not."""
    content = state.tree["./home/shop.db"].content
    return content.startswith(b"new") and UNSAVED.encode() in content


def _create_service(machine: Machine, kind: str) -> Service:
    service = Service(kind, machine.home, machine.directory)
    generate_key_file(service.key_file)
    return service


def _prepare_load(machine: Machine, kind: str) -> Service:
    """Return a stopped service with the orders "old unsaved", and a snapshot with "new"."""
    service = _create_service(machine, kind)
    service.shop.add("new")
    with service.open() as plane:
        plane.snapshot.save(service.archive)
        service.file.unlink()
        service.shop.add("old")
    service.shop.add("unsaved")
    return service


def _prepare_restored_start(machine: Machine) -> Service:
    service = _prepare_load(machine, "plain")
    shutil.rmtree(service.data_dir)
    restore(
        service.archive,
        data_dir=service.data_dir,
        key_file=service.key_file,
        confirm_cluster=CLUSTER,
    )
    return service


def _record_program(machine: Machine, service: Service, action: str) -> DiskModel:
    with record(machine.disk, machine.env) as recorder:
        recorder.run([*_PROGRAM, action, *service.arguments])
    return recorder.model


def _check_load(service: Service, plane: ControlPlane, state: State) -> None:
    _check_orders(service, plane, state, "new", needs_copy=True)
    files = (file for file in service.replaced.glob("*") if file.suffix != PARTIAL_SUFFIX)
    kept = {file.name: service.parse_orders(file.read_bytes()) for file in files}
    kept.pop(RETRY_FILE, None)  # It has whatever the interrupted load had left.
    assert list(kept.values()) == [UNSAVED], f"the kept files have {kept}"


def _check_orders(
    service: Service, plane: ControlPlane, state: State, earlier: str, *, needs_copy: bool
) -> None:
    """Check that the file and the copy have the orders `earlier`, and whatever was reported."""
    later = f"{earlier} later"
    orders = service.shop.orders
    allowed = [later] if "added" in state.output else [earlier, later]
    assert orders in allowed, f"the file has {orders!r}"
    stored = read_stored_orders(plane, service.parse_orders)
    if needs_copy or stored is not None:
        allowed = [later] if "closed" in state.output else [earlier, orders]
        assert stored in allowed, f"the copy has {stored!r}"
    plane.snapshot.save(io.BytesIO())  # The rows of an interrupted save must not block the next.
    stored = read_stored_orders(plane, service.parse_orders)
    assert stored == orders, f"the next save has left the copy with {stored!r}"


def read_stored_orders(plane: ControlPlane, parse_orders: Callable[[bytes], str]) -> str | None:
    """Return the orders in the cluster's copy, or None if it has none."""
    rows = plane._catalogue.reader.view("linearizable").tables.get("ext-shop")
    head = saved_copy.read_head(rows)
    if rows is None or head is None:
        return None
    data = saved_copy.join_chunks(rows, head)
    assert data is not None, "the copy is missing a chunk"
    return parse_orders(data)
