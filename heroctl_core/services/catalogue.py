"""The catalogue, which builds every resource service on top of one replicator."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

from ..base.refusals import RefusalCounter
from ..crypto.sealed import Keyring
from ..errors import NodeFault, NotApplied
from ..locks.lock import Lock, require_fencing_token
from ..raft.interface import WRITE_TIMEOUT_S, Replicator
from ..state.commands import (
    AppendMetrics,
    Command,
    CommitEffects,
    StageChanges,
)
from ..state.extensions import Extension
from ..state.lock_commands import HoldLock, TakeLock
from ..state.outcome import Outcome
from ..values.rows import HeldLock, Written
from .access_control.acl import Acl
from .access_control.authorization import OPERATOR, Actor, check_actor_type
from .access_control.grants import ACL_COMMANDS
from .audit import AuditLog
from .backup_records.backup_actions import BackupCommands, refuse_backup_commands
from .backup_records.backup_store import Backups
from .backup_records.declarations import RESTORED, UPGRADED
from .backup_records.milestones import read_milestone
from .coordination.lock_shares import LockShares
from .coordination.locks import Leases, Locks
from .coordination.tasks import Tasks
from .extensions.call_queue import CallQueue, has_call
from .extensions.stored_rows import StoredRows
from .extensions.tables import ExtensionTable
from .members import Members
from .metrics import Metrics, SeriesShares
from .payloads import ONLY_APPLY_WRITES, build_transaction
from .reads import Consistency, StateReader, document_read
from .request_fingerprints import compute_fingerprint
from .resources.ingress import Ingress
from .resources.jobs import Jobs
from .resources.nodes import Nodes
from .resources.secrets import Secrets
from .resources.settings import Settings
from .restores import Restores
from .values import invalid_input
from .watching.cache_source import CacheableResource, LocalCacheFactory
from .watching.registry import Watches
from .writes import CommandWriter, document_write

if TYPE_CHECKING:
    from ..state.view import View


class ResourceServices:
    """The service of each kind of row. A catalogue creates them, and its node exposes them."""

    jobs: Jobs
    secrets: Secrets
    settings: Settings
    acl: Acl
    ingress: Ingress
    nodes: Nodes
    metrics: Metrics
    locks: Locks
    tasks: Tasks


class Catalogue(ResourceServices):
    """All resource services of a node: jobs, secrets, settings, ACLs and the rest. Thread-safe.

    `seals` returns the current keyring. It is called for each secret, so a restored keyring takes
    effect immediately. `entropy` returns random bytes. While `trusts_derived_ca` returns true,
    members cannot be revoked. `derive_key` returns the cluster key's subkey for a label.
    """

    def __init__(
        self,
        replicator: Replicator,
        seals: Callable[[], Keyring],
        *,
        entropy: Callable[[int], bytes] = os.urandom,
        deadline_s: float = WRITE_TIMEOUT_S,
        extensions: Iterable[Extension] = (),
        trusts_derived_ca: Callable[[], bool] = lambda: False,
        open_backup_commands: Callable[[Actor], BackupCommands] = refuse_backup_commands,
        derive_key: Callable[[str], bytes] = str.encode,
    ) -> None:
        self._replicator = replicator
        fingerprint = partial(compute_fingerprint, derive_key=derive_key, get_keyring=seals)
        self.writer = CommandWriter(replicator, entropy, deadline_s, fingerprint)
        self.reader = StateReader(replicator, deadline_s)
        self.refusals = RefusalCounter()
        self.jobs = Jobs(self.writer, self.reader)
        self.secrets = Secrets(self.writer, self.reader, seals)
        self.settings = Settings(self.writer, self.reader)

        def read_token_expiry_clock_ms() -> int:
            """Return the time for token expiry checks: the later of replicated and wall time."""
            # State time catches up only slowly with a clock that jumps ahead, and never goes back.
            return max(replicator.time_ms(), replicator.clock_ms())

        self.acl = Acl(self.writer, self.reader, read_token_expiry_clock_ms, entropy)
        self.writer.revocations = self.acl._revocations
        self.ingress = Ingress(self.writer, self.reader)
        self.nodes = Nodes(self.writer, self.reader, replicator)
        self.locks = Locks(self.writer, self.reader, replicator)
        self.leases = Leases(self.writer, self.reader, replicator)
        self._lock_shares = LockShares(replicator)
        self._series_shares = SeriesShares(replicator)
        self.metrics = Metrics(self.writer, self.reader, self._series_shares)
        self.tasks = Tasks(self.writer, self.reader, replicator)
        self.members = Members(replicator, self.writer, trusts_derived_ca)
        self.backups = Backups(self.writer, self.reader, open_backup_commands)
        self.restores = Restores(replicator, self.writer)
        self.audit = AuditLog(self.reader)
        extensions = tuple(extensions)
        self.calls = CallQueue(extensions, replicator, self.writer, self.reader)
        self.extensions: Mapping[str, ExtensionTable] = {
            extension.name: ExtensionTable(extension, replicator, self.reader)
            for extension in extensions
        }
        for table in self.extensions.values():
            table._calls = self.calls
            self.writer.defer = self.calls.defer
        kinds: list[CacheableResource] = [
            *(self.jobs, self.secrets, self.settings, self.ingress, self.nodes),
            *(self.acl.policies, self.acl.roles, self.acl.tokens, self.locks, self.tasks),
            *self.extensions.values(),
        ]
        self.watches = Watches(replicator, kinds, self.acl._time_ms)
        followers = LocalCacheFactory(replicator, self.watches)
        for kind in kinds:
            kind._followers = followers

    @document_write
    def transaction(
        self,
        parts: Iterable[Any],
        *,
        under: Lock | HeldLock | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Apply several writes atomically, at a single revision.

        Args:
            parts: The results of `put_command`, `delete_command` and `expectation` for jobs,
                secrets, settings, ingress routes and nodes. Each row may appear once. The limits
                are 500 parts and 256 KiB in total. One part may be an extension's `call_command`.
                Its changes count toward the size, and its result is not returned.
            under: The result of `lock` or `locks.hold`. Nothing is written if it is no longer held.
                After `lock break` without `--now`, a hold lasts until its TTL expires.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.

        Raises:
            LockLost: This process knows that it has lost the lock `under`.
            Conflict: An expectation failed, or the lock has another holder.
        """
        if under is not None:
            fence = require_fencing_token(under)
            parts = [*parts, self.locks.expectation(under.name, fence)]
        try:
            command = build_transaction(parts)
        except TypeError as error:
            raise invalid_input(
                f"a transaction consists of commands and expectations: {error}"
            ) from error
        if has_call(command):
            return Written(self.calls.write(command, actor, request_id).revision)
        return self.writer.write(command, actor, request_id)

    def get_rows(self, name: str) -> StoredRows:
        """Return the rows of an extension, whether or not this node has its code."""
        return self.extensions.get(name) or StoredRows(name, self._replicator, self.reader)

    @document_read
    def view(self, *, consistency: Consistency = "linearizable") -> View:
        """Return a consistent view of all stored rows at one revision, for bulk reads.

        No permissions are checked. Creating a view takes microseconds regardless of the size of the
        state, and the view keeps its rows in memory.

        Args:
            consistency: "linearizable", or "stale" to read the node's local state.
        """
        return self.reader.view(consistency)

    def restored_revision(self) -> int:
        """Return the revision of the latest restore, or 0 if the cluster was never restored.

        A row whose `revision` is not greater came out of a backup. This is a linearizable read that
        needs no permission. Call it after reading the row, so that no restore falls between them.

        Raises:
            NotApplied: The cluster has no leader or no quorum.
        """
        return read_milestone(self.reader, RESTORED)

    def upgraded_revision(self) -> int:
        """Return the revision of `members.confirm_upgrade`, or 0 if it has not been called.

        Only settings under `heroctl/allocations/` with a greater `revision` were certainly written
        with the permission `write` on `operator`. This linearizable read needs no permission.

        Raises:
            NotApplied: The cluster has no leader or no quorum.
        """
        return read_milestone(self.reader, UPGRADED)

    def submit(
        self, command: Command, actor: Actor = OPERATOR, request_id: bytes | str | None = None
    ) -> Future[Outcome]:
        """Submit a command without waiting, and return a future for its outcome."""
        check_actor_type(actor)
        if isinstance(command, CommitEffects | StageChanges):
            raise invalid_input(ONLY_APPLY_WRITES)
        if actor._credential is not None:
            try:
                actor = self.writer.confirm_actor(actor)
            except (NotApplied, NodeFault) as error:  # Callers expect these from the future.
                refused: Future[Outcome] = Future()
                refused.set_exception(error)
                return refused
        if has_call(command):
            return self.calls.submit(command, actor, request_id)
        if not actor.operator and isinstance(command, ACL_COMMANDS):
            self.reader.wait_for_barrier(
                "linearizable"
            )  # The permission check uses this node's rows.
        if isinstance(command, AppendMetrics):
            share = self._series_shares.reserve_share(command, actor)
        elif isinstance(command, TakeLock | HoldLock):
            share = self._lock_shares.reserve_share(command, actor)
        else:
            return self.writer.submit(command, actor, request_id)
        with ExitStack() as until_outcome:
            until_outcome.enter_context(share)
            future = self.writer.submit(command, actor, request_id)
            cleanup = until_outcome.pop_all()
        future.add_done_callback(lambda _: cleanup.close())
        return future
