"""How long `SnapshotHooks` takes to save and load a SQLite file, and what it writes and holds.

The functions are those of the manual, and each page of the file is a row of random bytes. Every
operation runs in a fresh process, whose peak memory includes `open`. Times and bytes are medians,
and memory is the highest of the rounds. Its goal is the `memory needed` of the node's status, plus
three times the data.

A save is the step with which a snapshot, a flush and a close begin, so it writes no archive. The
log's growth is read from its files. "Written" is all that the process passes to `write`, including
SQLite's files and the zeros with which the log prepares its next blocks.

A load is timed as the `open` of a restored directory without the service's file. The online
restore finds a file that differs from both the stored copy and the snapshot, so it writes that file
into its safety copy and keeps it. A member of three closes with a file of which every page is new.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import resource
import shutil
import sqlite3
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.helpers.cluster import free_addresses, run_in_new_process, wait_until_ready
from benchmarks.helpers.process_memory import peak_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import ControlPlane, Extension, generate_key_file, restore
from heroctl_core.state import saved_copy
from tests.harness.shop import Shop

Figures = dict[str, float]

ROUNDS: Final = scale(3, small=1)
SIZES_MB: Final = scale((1, 30), small=(1,))
STOP_TIMEOUT_S: Final = 25  # The manual advises adding this to a service's stop timeout.
_PAGE_BYTES: Final = 4096
_ROW_BYTES: Final = 4050  # One such row fills a page.
_BLOCK_BYTES: Final = 65536
_SETTLE_S: Final = scale(0.5, small=0.1)
_IDLE_S: Final = scale(3.0, small=0.2)
_ROLES: Final = ("leader", "follower")
_OPERATIONS: Final = {
    "first": "first save",
    "changed": "save after one changed page",
    "unchanged": "unchanged save",
    "archive": "unchanged save and snapshot archive",
    "load": "open with a load, on an empty disk",
    "online": "online restore that keeps another file",
}
_WRITE_GOALS_KB: Final = {"changed_log": 1000, "changed_written": 1000, "unchanged_log": 0}
_IDLE_NODES: Final = {
    "bare": "no extension",
    "plain": "a plain Extension",
    "hooks": "SnapshotHooks",
}


def _list_lines_of_size(size_mb: int) -> Iterator[Line]:
    yield Line(f"{size_mb}_copy_ms", f"{size_mb} MB: copy and sync the file", "ms")
    yield Line(f"{size_mb}_open_ms", f"{size_mb} MB: open without a load", "ms")
    yield Line(
        f"{size_mb}_allowed_mb", f"{size_mb} MB: memory rule plus three times the data", "MB"
    )
    for name, text in _OPERATIONS.items():
        key = f"{size_mb}_{name}"
        log_goal = _WRITE_GOALS_KB.get(f"{name}_log")
        written_goal = _WRITE_GOALS_KB.get(f"{name}_written")
        yield Line(f"{key}_ms", f"{size_mb} MB: {text}", "ms")
        yield Line(f"{key}_ratio", "  relative to the copy", "x")
        if name in ("first", "changed", "unchanged"):
            yield Line(f"{key}_log_kb", "  growth of the Raft log", "kB", at_most=log_goal)
        yield Line(f"{key}_written_kb", "  written", "kB", at_most=written_goal)
        yield Line(f"{key}_peak_mb", "  peak memory", "MB")
        yield Line(f"{key}_peak_percent", "  its share of the allowed memory", "%", at_most=100)


def _list_lines() -> Iterator[Line]:
    for size_mb in SIZES_MB:
        yield from _list_lines_of_size(size_mb)
    for role in _ROLES:
        text = f"{SIZES_MB[-1]} MB: slowest close of a {role} of three"
        yield Line(f"{role}_close_s", text, "s", at_most=STOP_TIMEOUT_S)
        yield Line(f"{role}_peak_mb", "  peak memory, with an earlier save", "MB")
    for name, text in _IDLE_NODES.items():
        goal = None if name == "hooks" else 0
        yield Line(f"{name}_threads", f"threads of an idle node with {text}", "threads")
        yield Line(f"{name}_data_threads", "  those that save and load", "threads", at_most=goal)
        yield Line(f"{name}_wakeups_per_s", "  wake-ups of all threads", "/s")


LINES: Final = tuple(_list_lines())


def main(as_json: bool) -> int:
    """Measure each size on a single node, and the largest on three members."""
    figures = Figures()
    for size_mb in SIZES_MB:
        rounds = [_run_round(size_mb) for _ in range(ROUNDS)]
        figures |= _add_prefix(size_mb, _summarize(rounds))
    for role in _ROLES:
        rounds = [_run_closing_round(role) for _ in range(ROUNDS)]
        figures |= {f"{role}_{key}": max(each[key] for each in rounds) for key in rounds[0]}
    for name in _IDLE_NODES:
        with _create_directory() as directory:
            figures |= _add_prefix(name, run_in_new_process(_measure_idle, directory, name))
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _add_prefix(prefix: object, figures: Figures) -> Figures:
    return {f"{prefix}_{key}": value for key, value in figures.items()}


def _summarize(rounds: Sequence[Figures]) -> Figures:
    figures = {key: statistics.median(each[key] for each in rounds) for key in rounds[0]}
    for name in _OPERATIONS:
        highest_mb = max(each[f"{name}_peak_mb"] for each in rounds)
        figures[f"{name}_peak_mb"] = highest_mb
        figures[f"{name}_peak_percent"] = 100 * highest_mb / figures["allowed_mb"]
        figures[f"{name}_ratio"] = figures[f"{name}_ms"] / figures["copy_ms"]
    return figures


# -- The service


class _Service:
    """The paths of one machine's SQLite file and node. Its key is in the parent directory."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.database = directory / "shop.db"
        self.data_dir = directory / "state"
        self.key_file = directory.with_name("cluster.key")

    def open(self, listen: str | None = None, peers: Sequence[str] | None = None) -> ControlPlane:
        # Loads and the last member's close log what is expected here. The results are checked.
        logging.getLogger("heroctl").setLevel(logging.CRITICAL)
        return ControlPlane.open(
            data_dir=self.data_dir,
            key_file=self.key_file,
            listen=listen,
            peers=peers,
            extensions=[Shop(self.database).hooks],
        )

    def fill(self, size_mb: int) -> None:
        """Replace all rows with new random ones."""
        Shop(self.database).add("creates the table")
        rows = ((os.urandom(_ROW_BYTES),) for _ in range(size_mb * 10**6 // _PAGE_BYTES))
        with closing(sqlite3.connect(self.database)) as db, db:
            db.execute("delete from orders")
            db.executemany("insert into orders values ('tea', ?)", rows)

    def change_one_page(self) -> None:
        statement = "update orders set scan = ? where rowid = (select max(rowid) / 2 from orders)"
        with closing(sqlite3.connect(self.database)) as db, db:
            db.execute(statement, (os.urandom(_ROW_BYTES),))

    def read_last_row(self) -> bytes:
        with closing(sqlite3.connect(self.database)) as db:
            return bytes(db.execute("select scan from orders order by rowid desc").fetchone()[0])


@contextmanager
def _create_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        generate_key_file(Path(name, "cluster.key"))
        yield Path(name)


def _save(plane: ControlPlane) -> None:
    failures = plane._wiring.hooks.data.save()
    assert not failures, failures


# -- A single node


def _run_round(size_mb: int) -> Figures:
    with _create_directory() as directory:
        archive = directory / "snapshot.tar.gz"
        service = _Service(directory / "first")
        service.fill(size_mb)
        figures = {"copy_ms": _time_copy_ms(service.database, directory / "copy.db")}

        def measure(name: str, operation: Callable[[ControlPlane], object]) -> None:
            figures.update(_add_prefix(name, run_in_new_process(_measure, service, operation)))

        measure("first", _save)
        service.change_one_page()
        measure("changed", _save)
        measure("unchanged", _save)
        measure("archive", partial(_save_archive, archive))
        saved_row = service.read_last_row()

        empty = _Service(directory / "second")
        run_in_new_process(_restore_offline, empty, archive)
        figures |= _add_prefix("load", run_in_new_process(_measure_load, empty))
        assert empty.read_last_row() == saved_row, "the start has not loaded the copy"

        service.fill(size_mb)
        run_in_new_process(_measure, service, _save)
        service.fill(size_mb)
        measure("online", partial(_restore_online, archive))
        assert service.read_last_row() == saved_row, "the restore has not loaded the copy"
        (kept,) = service.data_dir.glob("hooks/replaced-shop/*")
        assert kept.stat().st_size >= size_mb * 10**6
    figures["open_ms"] = figures["unchanged_open_ms"]
    figures["allowed_mb"] = figures["unchanged_needed_mb"] + 3 * size_mb
    return figures


def _time_copy_ms(source: Path, target: Path) -> float:
    started_s = time.perf_counter()
    shutil.copyfile(source, target)
    with target.open("rb") as file:
        os.fsync(file.fileno())
    return (time.perf_counter() - started_s) * 1000


def _save_archive(archive: Path, plane: ControlPlane) -> None:
    warning = plane.snapshot.save(archive).warning
    assert warning is None, warning


def _restore_online(archive: Path, plane: ControlPlane) -> None:
    plane.snapshot.restore(archive, confirm_cluster="heroctl")


def _restore_offline(service: _Service, archive: Path) -> None:
    restore(
        archive, data_dir=service.data_dir, key_file=service.key_file, confirm_cluster="heroctl"
    )


def _measure(service: _Service, operation: Callable[[ControlPlane], object]) -> Figures:
    with _record_costs() as opening:
        plane = service.open()
    with plane:
        time.sleep(_SETTLE_S)  # A node writes some records of its own after the start.
        log_bytes = _count_log_bytes(service.data_dir)
        with _record_costs() as figures:
            operation(plane)
        figures["log_kb"] = (_count_log_bytes(service.data_dir) - log_bytes) / 1000
        figures["open_ms"] = opening["ms"]
        figures["needed_mb"] = (plane.status().memory_needed_bytes or 0) / 1e6
    return figures


def _measure_load(service: _Service) -> Figures:
    with _record_costs() as figures:
        plane = service.open()
    plane.close()
    return figures


@contextmanager
def _record_costs() -> Iterator[Figures]:
    """Yield figures that, after the block, hold its time and writes, and the process's peak."""
    figures = Figures()
    written_bytes = _read_written_bytes()
    started_s = time.perf_counter()
    yield figures
    figures["ms"] = (time.perf_counter() - started_s) * 1000
    figures["written_kb"] = (_read_written_bytes() - written_bytes) / 1000
    figures["peak_mb"] = peak_mb()


def _read_written_bytes() -> int:
    counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counters["wchar"])


def _count_log_bytes(data_dir: Path) -> int:
    """Return the size of the Raft log's files, without the zeros that fill each to its end."""
    paths = list(data_dir.rglob("*.segment"))
    assert paths, f"{data_dir} has no log"
    total_bytes = 0
    for path in paths:
        used_bytes = 0
        with path.open("rb") as file:
            while block := file.read(_BLOCK_BYTES).rstrip(b"\0"):
                used_bytes += len(block)
        total_bytes += used_bytes
    return total_bytes


def _measure_idle(directory: Path, name: str) -> Figures:
    extensions: dict[str, list[Extension]] = {
        "bare": [],
        "plain": [Extension("shop", lambda _rows, _payload, _stamp: {})],
        "hooks": [Shop(directory / "shop.db").hooks],
    }
    with ControlPlane.open(data_dir=directory / "state", extensions=extensions[name]):
        time.sleep(2 * _SETTLE_S)
        switches = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
        time.sleep(_IDLE_S)
        switches = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw - switches
        names = [thread.name for thread in threading.enumerate()]
    return {
        "threads": len(names) - 1,  # The main thread is the service's.
        "data_threads": sum(name.startswith("heroctl-data-") for name in names),
        "wakeups_per_s": switches / _IDLE_S,
    }


# -- Three members

_member: ControlPlane  # The node of a member's process, which receives one function at a time.


def _run_closing_round(role: str) -> Figures:
    context = multiprocessing.get_context("spawn")
    peers = free_addresses(3)
    with _create_directory() as directory, ExitStack() as stack:
        services = [_Service(directory / f"node-{number}") for number in range(3)]
        members = [stack.enter_context(ProcessPoolExecutor(1, context)) for _ in peers]
        starts = []
        for member, service, listen in zip(members, services, peers, strict=True):
            starts.append(member.submit(_open_member, service, listen, peers))
            stack.callback(member.submit, _close_member)
        chosen = [start.result() for start in starts].index(role)
        services[chosen].fill(SIZES_MB[-1])
        members[chosen].submit(_save_on_member).result()
        services[chosen].fill(SIZES_MB[-1])
        figures = members[chosen].submit(_close_member).result()
        stored = members[chosen - 1].submit(_list_stored_chunks).result()
        data = Shop(services[chosen].database).serialize()
        assert stored == saved_copy.list_chunk_keys(data), "the close has not saved the data"
    return figures


def _open_member(service: _Service, listen: str, peers: Sequence[str]) -> str:
    """Start this process's member, and return its role."""
    global _member  # noqa: PLW0603
    _member = service.open(listen, peers)
    wait_until_ready(_member)
    time.sleep(_SETTLE_S)
    return _member.status().raft.role


def _save_on_member() -> None:
    _save(_member)


def _close_member() -> Figures:
    with _record_costs() as costs:
        _member.close()
    return {"close_s": costs["ms"] / 1000, "peak_mb": costs["peak_mb"]}


def _list_stored_chunks() -> tuple[str, ...] | None:
    view = _member._catalogue.reader.view("linearizable")
    head = saved_copy.read_head(view.tables[Shop("unused").hooks.section])
    return None if head is None else head.chunks
