"""The process of one member, which serves the test's requests and records what it observes."""

from __future__ import annotations

import json
import logging
import os
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final

from heroctl_core import ControlPlane
from heroctl_core.config.model import Config
from heroctl_core.errors import HeroctlError, PartialCopy
from heroctl_core.node.hooks import data_thread
from heroctl_core.node.hooks.sqlite import file as sqlite_file
from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.generations import rules
from heroctl_core.state import saved_copy, staging
from tests.harness.polling import wait

from .history import DISK, MEMORY, SQLITE, Digests, EventKind, HookEvent, HookHistory, find_copies
from .service import FaultyService, Trap, TrapPoint
from .sqlite_service import SqliteService

_SAMPLE_EVERY_S: Final = 0.02
_SAVE_EVERY_S: Final = 0.4
_NEVER_S: Final = 1e6


@dataclass(frozen=True, slots=True)
class MemberReport:
    """The state of a member.

    Attributes:
        status: The status of its node, as JSON.
        data: The data of its services.
        copies: The copies in its state.
        hook_alerts: The texts of its alerts about hooks.
    """

    status: Any
    epoch: int
    has_quorum: bool
    is_leader: bool
    data: Digests
    copies: Digests
    hook_alerts: list[str]


class HookMember:
    """A node with three services. The test calls the public methods, each on a new thread."""

    def __init__(
        self, config: Config, history: HookHistory, seed: str, trap_point: TrapPoint | None
    ) -> None:
        self._name = config.node.name
        self._history = history
        self._trap = Trap(self._name, history)
        if trap_point is not None:
            self._trap.set(trap_point, fails=False)
        _add_trap_to_calls(self._trap)
        directory = config.node.data_dir.parent
        self._sqlite = SqliteService(directory, history, self._trap, seed)
        self._services: dict[str, FaultyService | SqliteService] = {
            DISK: FaultyService(DISK, directory, history, self._trap, seed),
            MEMORY: FaultyService(MEMORY, directory, history, self._trap, seed),
            SQLITE: self._sqlite,
        }
        self._last_samples: dict[tuple[EventKind, str], tuple[int, str]] = {}
        self._sample_lock = threading.Lock()
        extensions = [service.hooks for service in self._services.values()]
        self._node = ControlPlane.open(config, extensions=extensions, wait_s=0)
        self._periodic_since_s = time.monotonic()
        self._node._wiring.hooks.data.get_backup_interval_s = self._compute_interval_s

    def set_trap(self, point: TrapPoint, fails: bool) -> None:
        self._trap.set(point, fails=fails)

    def release_trap(self) -> None:
        self._trap.release()

    def write(self) -> Digests:
        """Change the data of all services, and return it. No load may be due."""
        with self._sample_lock:
            for service in self._services.values():
                service.write(self._node.status().epoch)
        return self._list_data()

    def lose_file(self, is_recreated: bool) -> None:
        self._sqlite.lose_file(is_recreated=is_recreated)

    def start_periodic_saves(self) -> None:
        self._periodic_since_s = time.monotonic()
        _set_periodic_saves(is_on=True)
        self._node._wiring.hooks.data.wake()

    def stop_periodic_saves(self) -> None:
        """Stop them, and wait for one that is running. No trap may be set."""
        _set_periodic_saves(is_on=False)
        self._node._wiring.hooks.data.capture()  # This queues behind that save, and stores nothing.

    def advance_revision(self) -> int:
        return self._node.settings.put("filler", os.urandom(8).hex()).revision

    def save(self, archive: Path) -> dict[str, str | None]:
        try:
            snapshot = self._node.snapshot.save(archive)
        except PartialCopy as error:
            return {"warning": error.message}
        return {"warning": "stale" if snapshot.stale else snapshot.warning}

    def restore(self, archive: Path, force_bootstrap: bool) -> int:
        """Restore an archive, and return the new epoch."""
        cluster = self._node.config.cluster.name
        try:
            self._node.snapshot.restore(
                archive, confirm_cluster=cluster, force_bootstrap=force_bootstrap
            )
        except PartialCopy as error:  # The rows are restored, and the member continues to load.
            self._history.record(HookEvent(EventKind.NOTE, self._name, text=error.message))
        self.sample()
        return self._node.status().epoch

    def close(self) -> None:
        self._node.close()

    def report(self, is_linearizable: bool) -> dict[str, Any]:
        """Return the fields of a `MemberReport`."""
        view = self._node._wiring.catalogue.reader.view(
            "linearizable" if is_linearizable else "stale"
        )
        self._node.alerts._evaluate()
        status = self._node.status()
        alerts = [
            f"{alert.text} {alert.cause}"
            for alert in status.alerts
            if alert.name == "backup_failed"
        ]
        data = self._list_data()
        self.sample()
        copies = find_copies(view)
        is_leader = self._node._wiring.hooks.data.is_leader()
        report = MemberReport(
            status.to_json(), view.epoch, status.has_quorum, is_leader, data, copies, alerts
        )
        return asdict(report)

    def sample(self) -> None:
        """Record the stored copies, and the data if the member is ready."""
        with self._sample_lock, suppress(HeroctlError):
            view = self._node._wiring.catalogue.reader.view("stale")
            for name, digest in find_copies(view).items():
                self._record_sample(EventKind.STORED, name, digest, view.epoch)
            with self._services[DISK].lock, self._services[MEMORY].lock, self._sqlite.lock:
                status = self._node.status()
                # A status is not atomic, so it says nothing if a restore was applied meanwhile.
                if status.is_ready and status.epoch == view.epoch:
                    for name, digest in self._list_data().items():
                        # A running member stays ready without its file. Only its saves fail.
                        if not (name == SQLITE and self._sqlite.is_lost):
                            self._record_sample(EventKind.READY, name, digest, view.epoch)

    def _compute_interval_s(self) -> float:
        """Lengthen the interval over time, or the leader would overtake each slower save."""
        return (time.monotonic() - self._periodic_since_s) / 4

    def _list_data(self) -> Digests:
        return {name: service.digest for name, service in self._services.items()}

    def _record_sample(self, kind: EventKind, extension: str, digest: str, epoch: int) -> None:
        last_sample = self._last_samples.get((kind, extension))
        if last_sample != (epoch, digest):
            self._last_samples[kind, extension] = (epoch, digest)
            self._history.record(HookEvent(kind, self._name, extension, digest, epoch))


def run_member(
    config: Config,
    requests: Connection,
    seed: str,
    trap_point: TrapPoint | None,
    saves_periodically: bool,
) -> None:
    """Run a member until it is killed, or the test's process has ended."""
    directory = config.node.data_dir.parent
    log_file = directory.with_suffix(".log").open("a")
    os.dup2(log_file.fileno(), 2)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    threading.excepthook = _exit_after_error
    _shorten_waits()
    _set_periodic_saves(is_on=saves_periodically)
    history = HookHistory(directory.parent)
    member = HookMember(config, history, seed, trap_point)

    def respond(request_id: int, method: str, arguments: tuple[object, ...]) -> None:
        try:
            response = {"result": getattr(member, method)(*arguments)}
        except HeroctlError as error:
            response = {"error": f"{type(error).__name__}: {error}"}
        if method == "report":  # These are frequent and long, and would bury the history.
            requests.send(response)
            return
        text = json.dumps(response)
        name = config.node.name
        history.record(HookEvent(EventKind.RESPONSE, name, text=text, request_id=request_id))

    sampling = (member.sample, float("inf"), _SAMPLE_EVERY_S)
    threading.Thread(target=wait, args=sampling, daemon=True).start()
    with suppress(EOFError, ConnectionError):
        while True:
            threading.Thread(target=respond, args=requests.recv(), daemon=True).start()
    os._exit(0)


def _exit_after_error(error: threading.ExceptHookArgs) -> None:
    """End the process, which fails the run."""
    traceback.print_exception(error.exc_value)
    os._exit(1)


def _shorten_waits() -> None:
    """Let a member rejoin, replace its predecessor and follow a killed restore within seconds."""
    Timing.__new__.__defaults__ = (1.0, 2)
    for module, name, value in (
        (rules, "LEAVE_AFTER_NO_QUORUM_S", 1.0),
        (staging, "ABANDONED_MS", 3000),
        (sqlite_file, "_SETTLED_NS", 10**8),  # A periodic save can then skip an unchanged file.
    ):
        assert hasattr(module, name), f"{name} does not exist"
        setattr(module, name, value)


def _set_periodic_saves(*, is_on: bool) -> None:
    vars(data_thread)["SAVE_EVERY_MIN_S"] = _SAVE_EVERY_S if is_on else _NEVER_S


def _add_trap_to_calls(trap: Trap) -> None:
    """Visit the trap before each call of a save."""

    def wrap(point: TrapPoint, encode: Callable[..., bytes]) -> Callable[..., bytes]:
        def visit_and_encode(*arguments: object) -> bytes:
            trap.visit(point, threading.current_thread().name.removeprefix("heroctl-data-"))
            return encode(*arguments)

        return visit_and_encode

    for point in (TrapPoint.BEGIN, TrapPoint.CHUNK, TrapPoint.COMMIT):
        name = f"encode_{point}"
        setattr(saved_copy, name, wrap(point, getattr(saved_copy, name)))
