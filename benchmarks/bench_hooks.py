"""How much time, CPU, memory and upload `SnapshotHooks.sqlite` takes, and how long writers wait.

The files are in WAL mode. In the file of large rows, each page is a row of random bytes. The file
of small rows has an index and a few long rows, with which a save must inspect every cell.

`operations`: Each runs in a fresh process, whose peak memory includes `open`. Times and bytes are
medians, and memory is the highest of the rounds. Its goal is the manual's rule: twice the state
plus 400 MB, which is `memory needed` in the node's status, plus three times the file. A save is the
step with which a snapshot, a flush and a close begin, so it writes no archive. The log's growth is
read from its files. "Written" is all that the process passes to `write`, including the scratch copy
and the zeros with which the log prepares its next blocks. A load is timed as the `open` of a
restored directory without the service's file. The online restore finds a file that differs from
both the stored copy and the snapshot, so it writes that file into its safety copy and keeps it.

`close`: A member of three closes with a file of which every page is new.

`writer`: A writer updates a random row, commits with a sync, and pauses for 2 ms. Its wait is the
time of one such step without the pause, so it includes waiting for the GIL after the pause. It runs
on a thread of the node's process, or in another process as with `connect`. Each figure is the
longest wait of all rounds. The time without a save is as long as the later saves together.

`idle` and `traffic`: Each node has its own process, and continuous backup to a directory at the
default interval. All of them run during the same minutes, which begin once the first snapshot and
the first periodic save are over. A plain `Extension` does no work, so its CPU shows the noise.
`traffic` adds five small writes a minute to random rows, and scales the new files to a day.
"""

from __future__ import annotations

import argparse
import logging
import math
import multiprocessing
import os
import random
import resource
import shutil
import sqlite3
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.helpers.cluster import (
    TIMEOUT_S,
    free_addresses,
    run_in_new_process,
    wait_until_ready,
)
from benchmarks.helpers.process_memory import peak_mb, reset_peak, resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import IS_SMALL, scale
from heroctl_core import ControlPlane, Extension, SnapshotHooks, generate_key_file, restore
from heroctl_core.config.model import Continuous
from heroctl_core.node.hooks import data_thread
from heroctl_core.node.hooks.sqlite.file import SqliteFile
from heroctl_core.state import saved_copy
from tests.harness.polling import wait

Figures = dict[str, float]


@dataclass(frozen=True, slots=True)
class _Content:
    """The size of a file, and whether it has "large" or "small" rows."""

    size_mb: int
    rows: str

    @property
    def key(self) -> str:
        return f"{self.rows}_{self.size_mb}"

    def __str__(self) -> str:
        return f"{self.size_mb} MB, {self.rows} rows"


class _Span(NamedTuple):
    """A period on the monotonic clock, which all processes share."""

    start_s: float
    end_s: float


PARTS: Final = ("operations", "close", "writer", "idle", "traffic")
ROUNDS: Final = {"operations": scale(3, small=1), "close": scale(2, small=1), "writer": 1}
STOP_TIMEOUT_S: Final = 25  # The manual advises adding this to a service's stop timeout.
WRITER_WAIT_MS: Final = 50
IDLE_CPU_S: Final = 0.1
FILE_COPIES: Final = 3  # The manual's memory rule allows this multiple of the file.

_LARGE_ROWS: Final = _Content(scale(30, small=1), "large")
_SMALL_ROWS: Final = _Content(_LARGE_ROWS.size_mb, "small")
_FULL_FILES: Final = (_LARGE_ROWS, _SMALL_ROWS)
_ALL_FILES: Final = scale((_Content(1, "large"), *_FULL_FILES), small=_FULL_FILES)
_BLOCK_BYTES: Final = 65536
_SETTLE_S: Final = scale(0.5, small=0.1)
_SPAWN: Final = multiprocessing.get_context("spawn")

_OPERATIONS: Final = {
    "first": "first save",
    "changed": "save after one changed page",
    "unchanged": "unchanged save",
    "archive": "unchanged save and archive",
    "load": "open with a load",
    "online": "online restore",
}
_SAVES: Final = ("first", "changed", "unchanged")
_LOG_GOALS_KB: Final = {"changed": 1000, "unchanged": 0}
_ROLES: Final = ("leader", "follower")

_WRITER_PAUSE_S: Final = 0.002
_LATER_SAVES: Final = scale(5, small=1)
_WRITERS: Final = {"thread": "on a thread", "process": "in a process"}

_INTERVAL_S: Final = scale(Continuous().every_s, small=1)
_INTERVALS: Final = scale(3, small=2)
_WRITES_PER_INTERVAL: Final = 5
_DAY_S: Final = 86_400
_NODES_WITHOUT_FILE: Final = {"bare": "no extension", "plain": "a plain Extension"}


def _list_memory_lines(key: str) -> Iterator[Line]:
    yield Line(f"{key}_peak_mb", "  peak memory", "MB")
    yield Line(f"{key}_peak_percent", "  its share of the memory rule", "%", at_most=100)


def _list_operation_lines(content: _Content) -> Iterator[Line]:
    yield Line(f"{content.key}_copy_ms", f"{content}: copy and sync the file", "ms")
    yield Line(f"{content.key}_open_ms", f"{content}: open without a load", "ms")
    yield Line(f"{content.key}_allowed_mb", f"{content}: memory rule", "MB")
    for name, text in _OPERATIONS.items():
        key = f"{content.key}_{name}"
        yield Line(f"{key}_ms", f"{content}: {text}", "ms")
        yield Line(f"{key}_ratio", "  relative to the copy", "x")
        yield Line(f"{key}_written_kb", "  written", "kB")
        yield from _list_memory_lines(key)
        if name in _SAVES:
            # Beside a small file, fixed costs such as imports dominate.
            goal = FILE_COPIES if content in _FULL_FILES else None
            yield Line(f"{key}_growth", "  growth of memory relative to the file", "x", goal)
            yield Line(f"{key}_log_kb", "  growth of the Raft log", "kB", _LOG_GOALS_KB.get(name))


def _list_writer_lines(content: _Content) -> Iterator[Line]:
    for name, text in _WRITERS.items():
        key = f"{content.key}_{name}"
        yield Line(f"{key}_usual_ms", f"{content}, writer {text}: median", "ms")
        yield Line(f"{key}_no_save_ms", "  longest wait without a save", "ms")
        yield Line(f"{key}_first_ms", "  during the first save", "ms", at_most=WRITER_WAIT_MS)
        yield Line(f"{key}_later_ms", "  during later saves", "ms", at_most=WRITER_WAIT_MS)


def _list_idle_lines(key: str, text: str, *, has_file: bool) -> Iterator[Line]:
    yield Line(f"{key}_cpu_s", f"idle with {text}: CPU", "s/min")
    if key != "bare":
        goal = IDLE_CPU_S if has_file else None
        yield Line(f"{key}_extra_cpu_s", "  more than with no extension", "s/min", at_most=goal)
    yield Line(f"{key}_threads", "  threads", "threads")
    yield Line(f"{key}_data_threads", "  those that save and load", "threads", int(has_file))
    yield Line(f"{key}_wakeups_per_s", "  wake-ups of all threads", "/s")


def _list_traffic_lines(content: _Content) -> Iterator[Line]:
    key = f"traffic_{content.key}"
    yield Line(f"{key}_cpu_s", f"{content}, five writes a minute: CPU", "s/min")
    yield Line(f"{key}_extra_cpu_s", "  more than idle with no extension", "s/min")
    yield Line(f"{key}_saves", "  saves that were measured", "saves", at_least=_INTERVALS)
    yield Line(f"{key}_uploaded_mb", "  uploaded changes", "MB/day")
    yield Line(f"{key}_snapshot_mb", "  each daily snapshot in addition", "MB")
    yield from _list_memory_lines(key)


def _list_lines() -> Iterator[Line]:
    for content in _ALL_FILES:
        yield from _list_operation_lines(content)
    for role in _ROLES:
        text = f"{_LARGE_ROWS.size_mb} MB: slowest close of a {role} of three"
        yield Line(f"{role}_close_s", text, "s", at_most=STOP_TIMEOUT_S)
        yield from _list_memory_lines(role)
    for content in _FULL_FILES:
        yield from _list_writer_lines(content)
    for name, text in _NODES_WITHOUT_FILE.items():
        yield from _list_idle_lines(name, text, has_file=False)
    for content in _FULL_FILES:
        yield from _list_idle_lines(f"idle_{content.key}", str(content), has_file=True)
    for content in _FULL_FILES:
        yield from _list_traffic_lines(content)


LINES: Final = tuple(_list_lines())


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the choice of parts and rounds."""
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, default=PARTS, help="the parts to run (default: all)"
    )
    parser.add_argument("--rounds", type=int, help=f"the rounds of {', '.join(ROUNDS)}")


def main(as_json: bool, *, only: Sequence[str], rounds: int | None) -> int:
    """Print the figures of the chosen parts."""

    def repeat(part: str, run: Callable[..., Figures], *arguments: object) -> list[Figures]:
        return [run(*arguments) for _ in range(rounds or ROUNDS[part])]

    figures = Figures()
    if "operations" in only:
        for content in _ALL_FILES:
            results = repeat("operations", _run_operations, content)
            figures |= _add_prefix(content.key, _summarize_operations(results))
    if "close" in only:
        for role in _ROLES:
            results = repeat("close", _run_closing_round, role)
            figures |= _add_prefix(role, _select_highest(results))
    if "writer" in only:
        for content in _FULL_FILES:
            for name in _WRITERS:
                results = repeat("writer", _run_writer_round, content, name)
                figures |= _add_prefix(f"{content.key}_{name}", _select_highest(results))
    if "idle" in only or "traffic" in only:
        figures |= _run_nodes_side_by_side(only)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _add_prefix(prefix: str, figures: Figures) -> Figures:
    return {f"{prefix}_{key}": value for key, value in figures.items()}


def _select_highest(rounds: Sequence[Figures]) -> Figures:
    return {key: max(each[key] for each in rounds) for key in rounds[0]}


# -- The service

_NAME: Final = "shop"
_TABLE: Final = "create table if not exists orders (id integer primary key, customer, state, note)"
_INDEX: Final = "create index if not exists orders_by_customer on orders (customer)"
_INSERT: Final = """
    with recursive numbers (n) as (select 1 union all select n + 1 from numbers where n < {count})
    insert into orders (customer, state, note)
    select hex(randomblob(6)), hex(randomblob(4)), {note} from numbers
"""
# Each statement adds about 80 kB. One large row fills a page, and one long note overflows it.
_INSERTS: Final = {
    "large": _INSERT.format(count=20, note="randomblob(4000)"),
    "small": _INSERT.format(count=1000, note="hex(randomblob(iif(n = 1, 2500, 12)))"),
}
_CHANGE_STATE: Final = "update orders set state = hex(randomblob(4)) where id = ?"
# With an index, this also changes two of its pages.
_CHANGE_CUSTOMER: Final = "update orders set customer = hex(randomblob(6)) where id = ?"


class _Service:
    """The paths of one machine's SQLite file and node. Its key is in the parent directory."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.database = directory / "shop.db"
        self.data_dir = directory / "state"
        self.backups = directory / "backups"
        self.key_file = directory.with_name("cluster.key")

    def create_hooks(self) -> SnapshotHooks:
        return SnapshotHooks.sqlite(_NAME, self.database, same_on_every_member=True)

    def open(self, **options: Any) -> ControlPlane:
        # Loads and the last member's close log what is expected here. The results are checked.
        logging.getLogger("heroctl").setLevel(logging.CRITICAL)
        options.setdefault("extensions", [self.create_hooks()])
        return ControlPlane.open(data_dir=self.data_dir, key_file=self.key_file, **options)

    def connect(self) -> closing[sqlite3.Connection]:
        db = sqlite3.connect(self.database, isolation_level=None, timeout=TIMEOUT_S)
        db.executescript("pragma journal_mode=wal; pragma synchronous=full")
        return closing(db)

    def fill(self, content: _Content) -> None:
        """Replace all rows with new random ones."""
        used_bytes = """
            select (page_count - freelist_count) * page_size
            from pragma_page_count, pragma_freelist_count, pragma_page_size
        """
        with self.connect() as db:
            db.executescript(f"pragma cache_size=-65536; begin; {_TABLE}; delete from orders")
            if content.rows == "small":
                db.execute(_INDEX)
            while db.execute(used_bytes).fetchone()[0] < content.size_mb * 10**6:
                db.execute(_INSERTS[content.rows])
            db.execute("commit")

    def change_one_page(self) -> None:
        with self.connect() as db:
            db.execute(_CHANGE_STATE, (_count_rows(db) // 2,))

    def read_last_row(self) -> object:
        with self.connect() as db:
            return db.execute("select * from orders order by id desc limit 1").fetchone()

    def read_size_mb(self) -> float:
        return self.database.stat().st_size / 1e6

    def compute_allowed_mb(self, plane: ControlPlane) -> float:
        """Return the memory that the manual's rule gives the node with its present state."""
        needed_bytes = plane.status().memory_needed_bytes
        assert needed_bytes is not None
        return needed_bytes / 1e6 + FILE_COPIES * self.read_size_mb()


def _count_rows(db: sqlite3.Connection) -> int:
    return int(db.execute("select max(id) from orders").fetchone()[0])


@contextmanager
def _create_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        generate_key_file(Path(name, "cluster.key"))
        yield Path(name)


def _save(plane: ControlPlane) -> None:
    failures = plane._wiring.hooks.data.save()
    assert not failures, failures


def _read_head(plane: ControlPlane, service: _Service) -> saved_copy.Head | None:
    view = plane._catalogue.reader.view("linearizable")
    return saved_copy.read_head(view.tables[service.create_hooks().section])


@contextmanager
def _record_costs() -> Iterator[Figures]:
    """Yield figures that, after the block, hold its time, writes and memory."""
    figures = Figures()
    reset_peak()
    before_mb = resident_mb()
    written_bytes = _read_written_bytes()
    started_s = time.perf_counter()
    yield figures
    figures["ms"] = (time.perf_counter() - started_s) * 1000
    figures["written_kb"] = (_read_written_bytes() - written_bytes) / 1000
    figures["peak_mb"] = peak_mb()
    figures["growth_mb"] = figures["peak_mb"] - before_mb


def _read_written_bytes() -> int:
    counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counters["wchar"])


def _compare_with_rule(highest_mb: float, allowed_mb: float) -> Figures:
    percent = 100 * highest_mb / allowed_mb
    return {"peak_mb": highest_mb, "allowed_mb": allowed_mb, "peak_percent": percent}


# -- Operations of a single node


def _run_operations(content: _Content) -> Figures:
    with _create_directory() as directory:
        archive = directory / "snapshot.tar.gz"
        service = _Service(directory / "first")
        service.fill(content)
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
        restore(
            archive, data_dir=empty.data_dir, key_file=empty.key_file, confirm_cluster="heroctl"
        )
        figures |= _add_prefix("load", run_in_new_process(_measure_load, empty))
        assert empty.read_last_row() == saved_row, "the start has not loaded the copy"

        service.fill(content)
        run_in_new_process(_open_and_save, service)
        service.fill(content)
        measure("online", partial(_restore_online, archive))
        assert service.read_last_row() == saved_row, "the restore has not loaded the copy"
        (kept,) = service.data_dir.glob(f"hooks/replaced-{_NAME}/*")
        assert kept.stat().st_size >= content.size_mb * 10**6
    figures["open_ms"] = figures["unchanged_open_ms"]
    figures["allowed_mb"] = figures["unchanged_allowed_mb"]
    return figures


def _summarize_operations(rounds: Sequence[Figures]) -> Figures:
    figures = {key: statistics.median(each[key] for each in rounds) for key in rounds[0]}
    for key, highest in _select_highest(rounds).items():
        if key.endswith(("_peak_mb", "_peak_percent", "_growth")):
            figures[key] = highest
    for name in _OPERATIONS:
        figures[f"{name}_ratio"] = figures[f"{name}_ms"] / figures["copy_ms"]
    return figures


def _time_copy_ms(source: Path, target: Path) -> float:
    started_s = time.perf_counter()
    shutil.copyfile(source, target)
    with target.open("rb") as file:
        os.fsync(file.fileno())
    return (time.perf_counter() - started_s) * 1000


def _open_and_save(service: _Service) -> None:
    with service.open() as plane:
        _save(plane)


def _save_archive(archive: Path, plane: ControlPlane) -> None:
    warning = plane.snapshot.save(archive).warning
    assert warning is None, warning


def _restore_online(archive: Path, plane: ControlPlane) -> None:
    plane.snapshot.restore(archive, confirm_cluster="heroctl")


def _measure(service: _Service, operation: Callable[[ControlPlane], object]) -> Figures:
    with _record_costs() as opening:
        plane = service.open()
    with plane:
        time.sleep(_SETTLE_S)  # A node writes some records of its own after the start.
        log_bytes = _count_log_bytes(service.data_dir)
        earlier_peak_mb = peak_mb()
        with _record_costs() as figures:
            operation(plane)
        figures["log_kb"] = (_count_log_bytes(service.data_dir) - log_bytes) / 1000
        figures["open_ms"] = opening["ms"]
        figures["growth"] = figures["growth_mb"] / service.read_size_mb()
        highest_mb = max(earlier_peak_mb, figures["peak_mb"])
        return figures | _compare_with_rule(highest_mb, service.compute_allowed_mb(plane))


def _measure_load(service: _Service) -> Figures:
    with _record_costs() as figures:
        plane = service.open()
    with plane:
        return figures | _compare_with_rule(figures["peak_mb"], service.compute_allowed_mb(plane))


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


# -- Closing one of three members

_member: ControlPlane  # The node of a member's process, which receives one function at a time.


def _run_closing_round(role: str) -> Figures:
    peers = free_addresses(3)
    with _create_directory() as directory, ExitStack() as stack:
        services = [_Service(directory / f"node-{number}") for number in range(3)]
        members = [stack.enter_context(ProcessPoolExecutor(1, _SPAWN)) for _ in peers]
        starts = []
        for member, service, listen in zip(members, services, peers, strict=True):
            service.fill(_Content(0, "large"))
            starts.append(member.submit(_open_member, service, listen, peers))
            stack.callback(member.submit, _close_member)
        chosen = [start.result() for start in starts].index(role)
        service = services[chosen]
        service.fill(_LARGE_ROWS)
        members[chosen].submit(_save_on_member).result()
        service.fill(_LARGE_ROWS)
        figures = members[chosen].submit(_measure_close, service).result()
        head = members[chosen - 1].submit(_read_head_on_member, service).result()
        keys = saved_copy.list_chunk_keys(SqliteFile(service.database).read(directory))
        assert head is not None and head.chunks == keys, "the close has not saved the data"
    return figures


def _open_member(service: _Service, listen: str, peers: Sequence[str]) -> str:
    """Start this process's member, and return its role."""
    global _member  # noqa: PLW0603
    _member = service.open(listen=listen, peers=peers)
    wait_until_ready(_member)
    time.sleep(_SETTLE_S)
    return _member.status().raft.role


def _save_on_member() -> None:
    _save(_member)


def _read_head_on_member(service: _Service) -> saved_copy.Head | None:
    return _read_head(_member, service)


def _close_member() -> None:
    _member.close()


def _measure_close(service: _Service) -> Figures:
    allowed_mb = service.compute_allowed_mb(_member)
    earlier_peak_mb = peak_mb()
    with _record_costs() as costs:
        _member.close()
    memory = _compare_with_rule(max(earlier_peak_mb, costs["peak_mb"]), allowed_mb)
    return {"close_s": costs["ms"] / 1000} | memory


# -- The service's own writer


def _run_writer_round(content: _Content, writer: str) -> Figures:
    with _create_directory() as directory:
        service = _Service(directory / "service")
        service.fill(content)
        return run_in_new_process(_measure_writer, service, writer)


def _measure_writer(service: _Service, writer: str) -> Figures:
    ours, theirs = _SPAWN.Pipe()
    pool: Executor = ThreadPoolExecutor(1) if writer == "thread" else ProcessPoolExecutor(1, _SPAWN)
    with service.open() as plane, pool:
        writing = pool.submit(_write_until_stopped, service, theirs)
        try:
            wait(lambda: ours.poll() or writing.done())
            time.sleep(_SETTLE_S)
            first = _record_span(partial(_save, plane))
            later = []
            for _ in range(_LATER_SAVES):
                time.sleep(_SETTLE_S / 5)  # The writer changes some rows.
                later.append(_record_span(partial(_save, plane)))
            time.sleep(_SETTLE_S)
            no_save = _record_span(partial(time.sleep, sum(end - start for start, end in later)))
        finally:
            ours.send("stop")
        steps = writing.result()
    return {
        "usual_ms": statistics.median(_list_waits_ms(steps, [no_save])),
        "no_save_ms": max(_list_waits_ms(steps, [no_save])),
        "first_ms": max(_list_waits_ms(steps, [first])),
        "later_ms": max(_list_waits_ms(steps, later)),
    }


def _record_span(action: Callable[[], object]) -> _Span:
    start_s = time.monotonic()
    action()
    return _Span(start_s, time.monotonic())


def _write_until_stopped(service: _Service, pipe: Connection) -> list[_Span]:
    """Commit single rows until a message arrives, and return the steps, which leave no gaps."""
    choose_row = random.Random(0).randint
    steps = []
    with service.connect() as db:
        count = _count_rows(db)
        pipe.send("started")
        start_s = time.monotonic()
        is_stopped = False
        while not is_stopped:
            db.execute(_CHANGE_CUSTOMER, (choose_row(1, count),))
            is_stopped = pipe.poll(_WRITER_PAUSE_S)
            steps.append(_Span(start_s, start_s := time.monotonic()))
    return steps


def _list_waits_ms(steps: Sequence[_Span], periods: Sequence[_Span]) -> list[float]:
    """Return the wait of each step that overlaps one of the periods."""
    return [
        max(0.0, step.end_s - step.start_s - _WRITER_PAUSE_S) * 1000
        for step in steps
        if any(step.start_s <= each.end_s and each.start_s <= step.end_s for each in periods)
    ]


# -- Nodes that run for minutes


def _run_nodes_side_by_side(parts: Sequence[str]) -> Figures:
    contents: dict[str, _Content | None] = {"bare": None}
    if "idle" in parts:
        contents["plain"] = None
    for part in ("idle", "traffic"):
        if part in parts:
            contents |= {f"{part}_{content.key}": content for content in _FULL_FILES}
    with _create_directory() as directory, ThreadPoolExecutor(len(contents)) as pool:
        services = {name: _Service(directory / name) for name in contents}
        for name, content in contents.items():
            if content is not None:
                services[name].fill(content)
        runs = {
            name: pool.submit(run_in_new_process, _measure_running_node, service, name)
            for name, service in services.items()
        }
        results = {name: run.result() for name, run in runs.items()}
    figures = Figures()
    for name, result in results.items():
        figures |= _add_prefix(name, result)
        figures[f"{name}_extra_cpu_s"] = result["cpu_s"] - results["bare"]["cpu_s"]
    return figures


def _measure_running_node(service: _Service, name: str) -> Figures:
    extensions: list[Extension] = []
    if name == "plain":
        extensions.append(Extension(_NAME, lambda _rows, _payload, _stamp: {}))
    elif name != "bare":
        extensions.append(service.create_hooks())
    if IS_SMALL:
        vars(data_thread)["SAVE_EVERY_MIN_S"] = _INTERVAL_S
    service.backups.mkdir()
    backup = {"storage": str(service.backups), "continuous": {"every_s": _INTERVAL_S}}
    with service.open(extensions=extensions, backup=backup) as plane, service.connect() as db:
        opened_s = time.monotonic()
        wait(plane.backups.archives, every_s=_SETTLE_S)
        # The measurement begins and ends a quarter of an interval after a periodic save.
        settled = math.ceil((time.monotonic() - opened_s) / _INTERVAL_S)
        start_s = opened_s + (settled + 0.25) * _INTERVAL_S
        if name.startswith("traffic"):
            figures = _measure_traffic(plane, service, db, start_s)
        else:
            figures = _measure_idle(start_s)
        assert not (failures := plane._wiring.hooks.data.list_failures()), failures
        memory = _compare_with_rule(peak_mb(), service.compute_allowed_mb(plane))
    return figures | memory


def _measure_idle(start_s: float) -> Figures:
    _sleep_until(start_s)
    with _record_usage() as figures:
        _sleep_until(start_s + _INTERVALS * _INTERVAL_S)
    names = [thread.name for thread in threading.enumerate()]
    figures["threads"] = len(names) - 1  # The main thread is the service's.
    figures["data_threads"] = sum(name.startswith("heroctl-data-") for name in names)
    return figures


def _measure_traffic(
    plane: ControlPlane, service: _Service, db: sqlite3.Connection, start_s: float
) -> Figures:
    choose_row = random.Random(0).randint
    count = _count_rows(db)

    def write_during(interval: int) -> None:
        for number in range(_WRITES_PER_INTERVAL):
            _sleep_until(start_s + (interval + number / _WRITES_PER_INTERVAL) * _INTERVAL_S)
            db.execute(_CHANGE_CUSTOMER, (choose_row(1, count),))
        _sleep_until(start_s + (interval + 1) * _INTERVAL_S)

    write_during(-1)  # The first measured save also needs a whole interval of writes.
    earlier_files = _list_file_sizes(service.backups)
    heads = {_read_head(plane, service)}
    with _record_usage() as figures:
        for interval in range(_INTERVALS):
            write_during(interval)
            heads.add(_read_head(plane, service))
    files = _list_file_sizes(service.backups)
    new_bytes = sum(size for path, size in files.items() if path not in earlier_files)
    figures["uploaded_mb"] = new_bytes / 1e6 * _DAY_S / (_INTERVALS * _INTERVAL_S)
    figures["saves"] = len(heads) - 1
    plane.snapshot.save(archive := service.backups.with_name("snapshot.tar.gz"))
    figures["snapshot_mb"] = archive.stat().st_size / 1e6
    return figures


@contextmanager
def _record_usage() -> Iterator[Figures]:
    """Yield figures that, after the block, hold the process's CPU per minute and its wake-ups."""
    figures = Figures()
    switches = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
    cpu_s = time.process_time()
    started_s = time.monotonic()
    yield figures
    elapsed_s = time.monotonic() - started_s
    figures["cpu_s"] = (time.process_time() - cpu_s) * 60 / elapsed_s
    switches = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw - switches
    figures["wakeups_per_s"] = switches / elapsed_s


def _sleep_until(time_s: float) -> None:
    time.sleep(max(0.0, time_s - time.monotonic()))


def _list_file_sizes(directory: Path) -> dict[Path, int]:
    sizes = {}
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # An upload has just renamed its temporary file.
            if path.is_file():
                sizes[path] = path.stat().st_size
    return sizes
