"""Store a running member's sign of life at every destination, as `cluster.recover` requires."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from ...backup.storage.base import BackupStorage
from ...backup.storage.factory import CLAIMS, open_claim_storage
from ...backup.storage.parallel import call_in_parallel
from ...backup.storage.watchdog import Watchdog
from ...base.clock import Clock
from ...base.threads import create_library_thread, join_threads
from ...config.model import Config, Storage
from ...crypto.keys import BackupKey
from ...errors import Busy, HeroctlError
from ...raft.interface import Replicator
from ...recovery.automatic.sign_of_life import SignOfLife, build_sign_name, seal_sign
from ...values.timeline_ids import format_timeline_id

SIGN_INTERVAL_S: Final = 30.0
_RETRY_S: Final = 5.0
_POLL_S: Final = 1.0
_CLOSE_TIMEOUT_S: Final = 2.0  # An unresponsive destination must not delay shutdown.

log: Final = logging.getLogger("heroctl.backup")


class SignWriter:
    """The thread that overwrites the sign of life. `warnings` may be read from any thread."""

    def __init__(
        self,
        replicator: Replicator,
        get_config: Callable[[], Config],
        get_key: Callable[[], BackupKey],
        clock: Clock,
    ) -> None:
        self._replicator = replicator
        self._get_config = get_config
        self._get_key = get_key
        self._clock = clock
        self._configured: Sequence[Storage] = ()
        self._storages: dict[str, BackupStorage] = {}
        self._content: tuple[SignOfLife, str] | None = None  # The last sign and its key's id.
        self._due_s: dict[str, float] = {}
        self._failures: dict[str, str] = {}
        self.warnings: tuple[str, ...] = ()
        self._closing = threading.Event()
        self._thread = create_library_thread(self._run, name="heroctl-sign")

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def close(self) -> None:
        """Stop the thread. A sign that arrived later would make a successor look like a copy."""
        self._closing.set()
        join_threads([self._thread], _CLOSE_TIMEOUT_S)

    def _run(self) -> None:
        while not self._closing.wait(_POLL_S):
            self.store_if_due()

    def store_if_due(self) -> None:
        """Store the sign where the interval has passed, or everywhere if its content is new."""
        if (sign := describe_cluster(self._replicator)) is None:
            return
        config = self._get_config()
        key = self._get_key()
        content = (replace(sign, time_ms=0), key.key_id)
        if config.backup.storage != self._configured:
            self._configured = config.backup.storage
            self._storages = {}
            self._failures = {}
            self._content = None
        if content != self._content:
            self._content = content
            self._due_s = {}
        now_s = self._clock.monotonic_s()
        due = [each for each in self._configured if self._due_s.get(each.name, -math.inf) <= now_s]
        if not due:
            return
        name = build_sign_name(config.cluster.name)
        sealed = seal_sign(sign, config.cluster.name, key)
        uploads = {each.name: partial(self._upload, each, name, sealed) for each in due}
        for destination, error in call_in_parallel(uploads).items():
            self._record_result(destination, name, error)
            self._due_s[destination] = now_s + (SIGN_INTERVAL_S if error is None else _RETRY_S)
        self.warnings = tuple(self._failures.values())

    def _upload(self, destination: Storage, name: str, sealed: bytes) -> None:
        if destination.name not in self._storages:
            storage = Watchdog.guard_each_request(open_claim_storage(destination))
            self._storages[destination.name] = storage
        try:
            self._storages[destination.name].put_bytes(name, sealed)
        except HeroctlError as error:
            if not isinstance(error.__cause__, Busy):  # Another member is writing the same file.
                raise

    def _record_result(self, destination: str, name: str, error: HeroctlError | None) -> None:
        if error is None:
            self._failures.pop(destination, None)
            return
        problem = error.message.removeprefix(f"{destination}: ")
        warning = (
            f"the sign of life cannot be stored at {destination}: {problem}. A copy of this "
            f"cluster could take it for lost; make sure that {CLAIMS}{name} can be overwritten"
        )
        if destination not in self._failures:
            log.warning("%s", warning)
        self._failures[destination] = warning


def describe_cluster(replicator: Replicator) -> SignOfLife | None:
    """Return this node's sign of life, or None unless it is a member of a confirmed cluster.

    A member without a quorum also has one, because its data may be newer than the backups. A node
    that is still joining would name the founders instead of today's voters.
    """
    status = replicator.status()
    machine = replicator.machine
    is_member = any(member.member_id == status.member_id for member in status.members)
    if (
        status.fencing != "serving"
        or not is_member
        or machine.is_incomplete
        or machine.is_rehearsal
    ):
        return None
    generation = status.lineage[-1]
    return SignOfLife(
        format_timeline_id(status.cluster_id, generation.number, generation.restore_id),
        tuple(sorted(member.address for member in status.members if member.voter)),
        # The state's time lags after a restart, until the node has applied a new entry.
        max(replicator.time_ms(), replicator.clock_ms()),
    )
