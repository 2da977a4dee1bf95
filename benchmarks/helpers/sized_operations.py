"""The operations that `bench_sizes` measures. Each verifies its result and returns its figures."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.helpers.preloaded_state import CLUSTER, job_name
from benchmarks.helpers.process_memory import PeakSampler, resident_mb
from benchmarks.helpers.report import percentile
from benchmarks.helpers.scale import scale
from benchmarks.helpers.sized_cluster import (
    DESTINATION,
    OperationFailed,
    SizedCluster,
    SteadyWriter,
    create_cluster,
    write_pipelined,
)
from benchmarks.helpers.sized_state import MB, SizedState, build_text
from benchmarks.helpers.slow_link import SlowLink
from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.services.backup_records.backup_records import CopyState
from heroctl_core.snapshot.archive import outline

Figures = dict[str, float]

SETTLE_S: Final = scale(30, small=1)
_CONFIRM: Final = ("--yes", "--confirm-cluster", CLUSTER)
_STEADY_PER_S: Final = 100
_STEADY_BYTES: Final = 1000
_RECORD_POLL_S: Final = 0.25  # More requests would compete with the backup.
_P99_SAMPLES: Final = 1000
_TIMED_WRITE_BYTES: Final = 256
_RUNNING_S: Final = 2.0
_SLOW_TRANSFER_S: Final = 20  # The slow link needs this long for the state alone.
_SLOW_BYTES_PER_S_MIN: Final = MB  # On a slower link, a follower is never within one poll.
_SLOW_WRITE_SHARE: Final = 0.6  # The writes use this much of the slow link.
_SLOW_WRITE_BYTES: Final = 10_000
_REWRITES_BEFORE_RESTART: Final = 0.7  # of the state, which is too little for a compaction
_REWRITE_STEP_ROWS: Final = 100
_REWRITTEN_STATES_MAX: Final = 4
_REWRITTEN_MB_MIN: Final = 300  # A small state is compacted only after much more than its size.


class _StoredBackup(NamedTuple):
    """A backup run, with the Unix times that the node has recorded, which no polling blurs."""

    started_s: float
    ended_s: float


@contextmanager
def _measure(cluster: SizedCluster, figures: Figures) -> Iterator[PeakSampler]:
    """Add the block's duration and the highest peak of any machine to `figures`."""
    with cluster.sample_peak() as sampler:
        started_s = time.monotonic()
        yield sampler
        figures["s"] = time.monotonic() - started_s
    figures["mb"] = sampler.peak_mb


def measure_start(cluster: SizedCluster) -> Figures:
    """Kill any running nodes, and start the members until each has applied a new write."""
    cluster.nodes.stop()
    figures: Figures = {}
    with _measure(cluster, figures) as sampler:
        cluster.start(sampler, *cluster.members)
        cluster.wait_for_members()
    cluster.verify_rows(*cluster.members)
    return figures


def forget_archives(cluster: SizedCluster) -> None:
    """Restart the nodes, because a process opens an archive faster once it has verified it."""
    measure_start(cluster)


def measure_snapshot(cluster: SizedCluster) -> Figures:
    """Time `backups.run()`, which returns once the copy in a local destination is confirmed.

    The cluster's first backup has no caller, so it counts only for the peak memory.
    """
    with (
        _keep_leader(cluster) as leader,
        cluster.connect(leader) as client,
        cluster.sample_peak() as sampler,
        cluster.enable_backups(),
    ):
        _wait_for_backup(cluster, client, after_s=0)
        cluster.wait_until_quiet()
        started_s = time.monotonic()
        backup = client.within(cluster.timeout_s).backups.run()
        duration_s = time.monotonic() - started_s
    cluster.archive.hardlink_to(cluster.nodes.folder / DESTINATION / backup.archive)
    if (count := outline(cluster.archive).manifest.records("jobs")) != cluster.state.rows:
        raise OperationFailed(f"the snapshot has {count} jobs instead of {cluster.state.rows}")
    return {"s": duration_s, "mb": sampler.peak_mb}


def _wait_for_backup(cluster: SizedCluster, client: Client, *, after_s: float) -> _StoredBackup:
    """Wait until a run that has started after a Unix time has a verified copy."""
    stored: list[_StoredBackup] = []

    def is_stored() -> bool:
        for run in client.backups.runs():
            if run.error:
                raise OperationFailed(run.error)
            if run.archive is None or run.started_ms / 1000 <= after_s:
                continue
            archives = {archive.name: archive for archive in client.backups.archives()}
            copy = archives[run.archive].copies[DESTINATION]
            if copy.state is CopyState.OK and (ended_ms := copy.opened_ms or copy.verified_ms):
                stored.append(_StoredBackup(run.started_ms / 1000, ended_ms / 1000))
        return bool(stored)

    cluster.wait("the backup", is_stored, _RECORD_POLL_S)
    return stored[0]


def measure_writes_during_backup(cluster: SizedCluster) -> Figures:
    """Write one setting after another during further backups, until there are enough for a p99."""
    latencies_s: list[float] = []
    with (
        _keep_leader(cluster) as leader,
        cluster.connect(leader) as client,
        cluster.enable_backups(),
    ):
        while len(latencies_s) < _P99_SAMPLES:
            cluster.wait_until_quiet()
            latencies_s += _time_writes_during_backup(cluster, client)
    return {"p99_ms": percentile(latencies_s, 0.99) * 1000}


def _time_writes_during_backup(cluster: SizedCluster, client: Client) -> list[float]:
    value = build_text(0, _TIMED_WRITE_BYTES)
    writes: list[tuple[float, float]] = []
    last_run_s = max(run.started_ms for run in client.backups.runs()) / 1000
    TypedApi(client).start_backup()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(_wait_for_backup, cluster, client, after_s=last_run_s)
        while not waiting.done():
            started_s = time.time()
            client.settings.put("timed", [started_s, value])
            writes.append((started_s, time.time() - started_s))
    backup = waiting.result()
    return [taken_s for at_s, taken_s in writes if backup.started_s <= at_s <= backup.ended_s]


def measure_restore_test(cluster: SizedCluster) -> Figures:
    """Time `backups.test()`, which compares every restored row with the snapshot."""
    figures: Figures = {}
    with (
        _keep_leader(cluster) as leader,
        cluster.connect(leader) as client,
        _measure(cluster, figures),
    ):
        client.within(cluster.timeout_s).backups.test()
    return figures


def _measure_command(cluster: SizedCluster, *words: str | Path) -> Figures:
    """Run a command against the leader, which must stay the leader."""
    figures: Figures = {}
    with _keep_leader(cluster) as leader, _measure(cluster, figures) as sampler:
        cluster.run_command(sampler, *words, "--addr", f"unix:{cluster.nodes.socket(leader)}")
    return figures


@contextmanager
def _keep_leader(cluster: SizedCluster) -> Iterator[str]:
    """Yield the leader of a quiet cluster. Raise OperationFailed if the block causes elections."""
    leader = cluster.find_leader()
    cluster.wait_until_quiet()
    term = cluster.nodes.status(leader)["term"]
    yield leader
    if (new_term := cluster.nodes.status(cluster.find_leader())["term"]) != term:
        raise OperationFailed(f"it completed, but the term rose from {term} to {new_term}")


def measure_follower(
    cluster: SizedCluster, per_s: float = _STEADY_PER_S, value_bytes: int = _STEADY_BYTES
) -> Figures:
    """Start the empty node under steady writes, until it votes and has caught up."""
    nodes = cluster.nodes
    newcomer = cluster.newcomer
    figures: Figures = {}

    def has_caught_up() -> bool:
        committed = nodes.status(leader)["commit_index"]
        time.sleep(0.1)  # A follower learns of a commit only with the leader's next message.
        status = nodes.status(newcomer)
        return bool(status["role"] == "follower" and status["applied_index"] >= committed)

    with (
        _keep_leader(cluster) as leader,
        cluster.connect(leader) as client,
        SteadyWriter(client, per_s, value_bytes) as writer,
        _measure(cluster, figures) as sampler,
    ):
        cluster.start(sampler, newcomer)
        cluster.wait("the follower to catch up", has_caught_up)
        cluster.members.append(newcomer)
    cluster.verify_rows(newcomer)
    return figures | {"per_s": writer.achieved_per_s}


def remove_follower(cluster: SizedCluster) -> Figures:
    """Remove the node that `measure_follower` has added."""
    address = f"unix:{cluster.nodes.socket(cluster.find_leader())}"
    words = ("cluster", "remove", "--yes", cluster.newcomer, "--addr", address)
    cluster.run_command(PeakSampler(()), *words)
    cluster.members.remove(cluster.newcomer)
    cluster.nodes.kill(cluster.newcomer)
    return {}


def measure_restart(cluster: SizedCluster) -> Figures:
    """Compare the peak of a restart with the peak under steady writes just before it."""
    with (
        cluster.connect(cluster.find_leader()) as client,
        cluster.sample_peak() as running,
        SteadyWriter(client, _STEADY_PER_S, _STEADY_BYTES),
    ):
        time.sleep(_RUNNING_S)
    return {"extra_mb": measure_start(cluster)["mb"] - running.peak_mb}


def measure_online_restore(cluster: SizedCluster) -> Figures:
    """Restore the snapshot through the leader."""
    _damage_rows(cluster)
    figures = _measure_command(
        cluster, "snapshot", "restore", "--online", *_CONFIRM, cluster.archive
    )
    cluster.wait_for_members()
    cluster.verify_rows(*cluster.members)
    return figures


def measure_online_restore_and_settling(cluster: SizedCluster) -> tuple[Figures, Future[Figures]]:
    """Restore the snapshot online. The future has the memory that remains SETTLE_S later."""
    pids = [*cluster.nodes.process_ids().values()]
    before_mb = {pid: resident_mb(pid) for pid in pids}

    def measure_remaining_memory() -> Figures:
        time.sleep(SETTLE_S)
        return {"extra_mb": max(resident_mb(pid) - before_mb[pid] for pid in pids)}

    figures = measure_online_restore(cluster)
    pool = ThreadPoolExecutor(1)
    settled = pool.submit(measure_remaining_memory)
    pool.shutdown(wait=False)
    return figures, settled


def measure_offline_restore(cluster: SizedCluster) -> Figures:
    """Stop all nodes, and restore over the first one's state until it accepts a write.

    This needs more time and memory than a restore into an empty directory, because the command
    loads the old state too, and saves it as a safety copy.
    """
    _damage_rows(cluster)
    cluster.wait_until_quiet()
    cluster.nodes.stop()
    del cluster.members[1:]
    data_dir = cluster.nodes.config(cluster.members[0]).node.data_dir
    figures: Figures = {}
    with _measure(cluster, figures) as sampler:
        cluster.run_command(
            sampler,
            *("snapshot", "restore", cluster.archive, "--force-bootstrap", *_CONFIRM),
            *("--data-dir", data_dir, "--key-file", cluster.nodes.folder / "key"),
        )
        cluster.start(sampler, *cluster.members)
        cluster.wait_for_members()
    cluster.verify_rows(*cluster.members)
    return figures


def _damage_rows(cluster: SizedCluster) -> None:
    """Change a row that `verify_rows` reads, so that a restore without effect cannot pass."""
    with cluster.connect(cluster.find_leader()) as client:
        client.jobs.put(job_name(0), {"v": "written after the snapshot"})
    cluster.wait_for_members()


def measure_slow_link(size_mb: int) -> Figures:
    """Add a follower over a link that steady writes already use for the most part.

    More than the state is written before the follower can have caught up, so a compaction is due
    while it is still behind.
    """
    link_bytes_per_s = max(_SLOW_BYTES_PER_S_MIN, size_mb * MB / _SLOW_TRANSFER_S)
    per_s = _SLOW_WRITE_SHARE * link_bytes_per_s / _SLOW_WRITE_BYTES
    with (
        closing(SlowLink(link_bytes_per_s)) as link,
        create_cluster(SizedState.of_size("large", size_mb), link=link) as cluster,
    ):
        measure_start(cluster)
        figures = measure_follower(cluster, per_s, _SLOW_WRITE_BYTES)
    return {
        "mbit": link_bytes_per_s * 8 / MB,
        "writes_mbit": figures["per_s"] * _SLOW_WRITE_BYTES * 8 / MB,
        "s": figures["s"],
    }


def measure_rewrites(size_mb: int) -> Figures:
    """Rewrite large rows, and measure a restart with a long log and the bytes that reach the disk.

    The bytes are counted from the end of one compaction to the end of another. Otherwise the figure
    would depend on how long before the next compaction the writes stop.
    """
    state = SizedState.of_size("large", size_mb)
    with create_cluster(state) as cluster:
        measure_start(cluster)
        rewriter = _Rewriter(cluster)
        with cluster.sample_peak() as running:
            rewriter.rewrite(round(_REWRITES_BEFORE_RESTART * state.rows))
        restart_mb = measure_start(cluster)["mb"]
        rewriter.rewrite_until_compacted()
        rows_before = rewriter.rows
        disk_bytes_before = rewriter.read_disk_bytes()
        rewriter.rewrite(state.rows // 2)
        rewriter.rewrite_until_compacted()
        disk_bytes = rewriter.read_disk_bytes() - disk_bytes_before
        cluster.verify_rows(*cluster.members)
    if not disk_bytes:
        raise OperationFailed("the kernel counted no disk writes; set TMPDIR to a real disk")
    return {
        "restart_extra_mb": restart_mb - running.peak_mb,
        "per_byte": disk_bytes / ((rewriter.rows - rows_before) * state.row_bytes),
    }


class _Rewriter:
    """Rewrites the jobs of a single node in turn. A new label makes each write a change."""

    def __init__(self, cluster: SizedCluster) -> None:
        self.rows = 0
        self._cluster = cluster
        self._node = cluster.members[0]

    def rewrite(self, count: int) -> None:
        with self._cluster.connect(self._node) as client:
            numbers = range(self.rows, self.rows + count)
            commands = (self._build_command(client.jobs.put_command, n) for n in numbers)
            self.rows += write_pipelined(client, commands)

    def rewrite_until_compacted(self) -> None:
        state = self._cluster.state
        dumps = self._list_dumps()
        most_bytes = max(_REWRITTEN_STATES_MAX * state.size_bytes, _REWRITTEN_MB_MIN * MB)
        for _ in range(0, most_bytes // state.row_bytes, _REWRITE_STEP_ROWS):
            self.rewrite(_REWRITE_STEP_ROWS)
            if self._list_dumps() - dumps:
                return
        raise OperationFailed(f"the log was not compacted after {most_bytes // MB} MB of writes")

    def read_disk_bytes(self) -> int:
        """Return the bytes that the node has sent to the disk, as in proc_pid_io(5)."""
        pid = self._cluster.nodes.process_ids()[self._node]
        lines = Path(f"/proc/{pid}/io").read_text().splitlines()
        return int(dict(line.split(": ") for line in lines)["write_bytes"])

    def _build_command(self, put_command: Callable[..., Any], write_number: int) -> Any:
        number = write_number % self._cluster.state.rows
        spec = self._cluster.state.build_spec(number)
        return put_command(job_name(number), spec, labels={"write": str(write_number)})

    def _list_dumps(self) -> set[Path]:
        data_dir = self._cluster.nodes.config(self._node).node.data_dir
        return set(data_dir.glob("generations/*/dumps/*.dump"))
