"""Create data directories with a preloaded catalog, built by real commands.

Writing a million rows through the log takes minutes. The state is therefore stored as a Raft
snapshot, which a long-running node would have anyway.
"""

from __future__ import annotations

import os
import random
import shutil
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.scale import scale
from heroctl_core.base.codec import pack_canonical
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.limits import ROWS
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.snapshots.writer import write_dump
from heroctl_core.state.command_kinds import Command
from heroctl_core.state.commands import AppendMetrics, PutJob, PutKeyring, PutSecret
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp

CLUSTER: Final = "bench"
NEARLY_FULL: Final = scale(ROWS - 1000, small=5000)  # Leave room for the node's own metrics.
_HOUR_MS: Final = 3600 * 1000
_INDEX, _TERM = 2, 1  # The log starts just after the anchor of an empty log.


def job_name(number: int) -> str:
    """Return the name of the job with this number."""
    return f"team-{number % 50}.service-{number}"


def secret_name(number: int) -> str:
    """Return the name of the secret with this number."""
    return f"team-{number % 50}.password-{number}"


def job_spec(number: int) -> dict[str, Any]:
    """Return a realistic spec of about 400 bytes, determined by `number`."""
    rng = random.Random(number)
    return {
        "image": f"registry.example.org/team-{number % 50}/service-{number % 997}:"
        f"{rng.randrange(9)}.{rng.randrange(30)}.{rng.randrange(30)}",
        "replicas": rng.randrange(1, 12),
        "resources": {"cpu_m": rng.randrange(1, 40) * 50, "memory_mb": rng.randrange(1, 64) * 64},
        "env": {
            "BUILD": rng.randbytes(20).hex(),
            "DATABASE_URL": f"postgres://db-{rng.randrange(40)}.internal:5432/service_{number}",
            "LOG_LEVEL": rng.choice(("debug", "info", "warning")),
        },
        "ports": [rng.randrange(1024, 60000), rng.randrange(1024, 60000)],
        "health": {"path": "/healthz", "interval_s": rng.choice((5, 10, 30)), "timeout_s": 2},
        "placement": {"zone": rng.choice(("a", "b", "c")), "spread": True},
        "restart": {"policy": "on-failure", "delay_s": 5, "attempts": rng.randrange(1, 9)},
    }


def small_spec(number: int) -> dict[str, Any]:
    """Return a 256-byte spec, half of which is incompressible."""
    return {"v": random.Random(number).randbytes(62).hex() + "x" * 126}


def build_filled_machine(
    key_file: Path, jobs: int, secrets: int, series: int = 0, *, small: bool = False
) -> StateMachine:
    """Return a state machine with the given numbers of jobs, secrets and metric series."""
    machine = StateMachine()
    apply = _CommandApplier(machine)
    if secrets:
        keyring = Keyring.create()
        apply(PutKeyring(keyring.wrap(load_key_file(key_file)), None))
        for number in range(secrets):
            name = secret_name(number)
            value = random.Random(number).randbytes(24).hex().encode()
            apply(PutSecret(name, keyring.seal(name, value), {"owner": "bench"}, None))
    for number in range(jobs):
        spec = small_spec(number) if small else job_spec(number)
        apply(PutJob(job_name(number), pack_canonical(spec), {"team": f"t{number % 50}"}, None))
    for number in range(series):
        for hours in _generate_gauge_hours(number):
            apply(AppendMetrics([["cpu", {"node": str(number)}, hours]]))
    return machine


def _generate_gauge_hours(number: int) -> Iterator[list[list[float]]]:
    """Yield seven days of a slowly changing value, one hour of samples at a time."""
    rng = random.Random(number)
    level = 400
    end_ms = (time.time_ns() // 1_000_000 // _HOUR_MS - 25) * _HOUR_MS  # A day ago, like all rows.
    for start_ms in range(end_ms - 167 * _HOUR_MS, end_ms, _HOUR_MS):
        hour: list[list[float]] = []
        for time_ms in range(start_ms, start_ms + _HOUR_MS, _HOUR_MS // 60):
            level += rng.randint(-9, 9)
            hour.append([time_ms, level / 10])
        yield hour


class _CommandApplier:
    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._start_ms = time.time_ns() // 1_000_000 - 24 * 3600 * 1000

    def __call__(self, command: Command) -> None:
        # 20 000 commands a second: more than 65 536 within one millisecond would be refused.
        now_ms = self._start_ms + self._machine.revision // 20
        envelope = Envelope(os.urandom(16), now_ms, "bench", "local", command)
        outcome = self._machine.apply(encode(envelope), Stamp(1, now_ms))
        assert isinstance(outcome, Applied), outcome


def fill_directories(
    folders: Mapping[str, Path],
    addresses: Mapping[str, str],
    key_file: Path,
    jobs: int,
    secrets: int = 0,
    series: int = 0,
    *,
    small: bool = False,
) -> None:
    """Create a cluster's data directories, with the rows in an initial Raft snapshot."""
    machine = build_filled_machine(key_file, jobs, secrets, series, small=small)
    store_machine(machine, folders, addresses)


def store_machine(
    machine: StateMachine, folders: Mapping[str, Path], addresses: Mapping[str, str]
) -> None:
    """Create a cluster's data directories, with `machine` as their initial Raft snapshot."""
    opened = {
        name: DataDirectory.open(path, node_name=name, cluster_name=CLUSTER)
        for name, path in folders.items()
    }
    members = {f.member_id: (name, addresses[name]) for name, f in opened.items()}
    first = next(iter(opened.values()))
    header = first.bootstrap_cluster(CLUSTER, members)
    ref = write_dump(
        first.generation_directory / "dumps",
        lineage=header.lineage,
        index=_INDEX,
        term=_TERM,
        configuration=header.members.encode(),
        state=machine.dump(),
        pause=_skip_pause,
        is_fresh=True,
    )
    for directory in opened.values():
        if directory is not first:
            directory.adopt_generation(header.to_value())
            written = first.generation_directory / "dumps" / ref.name
            shutil.copy(written, directory.generation_directory / "dumps" / ref.name)
        shutil.rmtree(directory.generation_directory / "log")
        log = directory.generation_directory / "log"
        RaftLog.create(log, anchor_index=_INDEX, anchor_term=_TERM, dump=ref).close()
        directory.close()


def _skip_pause() -> None:
    """Do nothing, because there is no other thread to yield to."""
