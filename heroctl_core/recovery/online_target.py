"""Where a restore into a running cluster writes: through Raft, as staged rows and one commit.

The cluster serves and is written meanwhile; every node puts the rows in place with the same entry.
Generation, cluster id and members stay as they are.
"""

from __future__ import annotations

import base64
import secrets
import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ..base.files import faults
from ..base.secret_files import read_secret
from ..catalogue.access_control.authorization import Actor
from ..catalogue.backup_records import Check
from ..catalogue.catalogue import Catalogue
from ..catalogue.writes import written
from ..client.dialing import ClientTls
from ..client.http_client import Client
from ..config.model import NamedCluster
from ..crypto.keys import KEY_BYTES, BackupKey
from ..crypto.sealed import Keyring
from ..errors import (
    ArchiveError,
    Busy,
    CommandRejected,
    ConfigError,
    NodeFault,
    NotApplied,
    OutcomeUnknown,
    WrongKey,
)
from ..raft.interface import Replicator
from ..raft.members.membership import Configuration, MemberSpec
from ..snapshot.archive import rewrap
from ..state.audit import Audit
from ..state.cluster_commands import CommitRestore, StageEmptyRows, StageRows
from ..state.commands import Command
from ..state.machine import DumpState, StateMachine, View
from ..state.outcome import Outcome
from ..state.rows import NOT_ARCHIVED
from ..state.staging import seen
from ..state.tables import STAGED
from .content import Content, state_for
from .facts import Present
from .plan import RestorePlan
from .target import KEY_HEADER, DrillResult, Stored

# Of the rows in one command: other writes go in between.
_BATCH_BYTES: Final = 64 * 1024
_RECORD_OVERHEAD_BYTES: Final = 8  # The msgpack headers of a pair of key and row.
_COMMANDS_IN_FLIGHT: Final = 16
_AGAIN: Final = "run it again when heroctl status shows a leader"

Row = tuple[str, bytes]
PATH: Final = "/v1/drill"
# The first wait, which is doubled with each try, and the longest.
_BUSY_WAIT_S: Final = (5.0, 60.0)
_BUSY_TIMEOUT_S: Final = 3600.0


class RunningCluster:
    """The cluster of a running node as recovery/port.RestoreTarget, for one restore by `actor`.
    `spool` and `backups` are folders of that node."""

    def __init__(
        self,
        replicator: Replicator,
        catalogue: Catalogue,
        actor: Actor,
        *,
        names: tuple[str, str],
        wrapping: BackupKey,
        spool: Path,
        backups: Path,
        reports: Path | None,
    ) -> None:
        """`names` are those of node and cluster, `wrapping` the key of the cluster's keyring."""
        self._replicator = replicator
        self._restores = catalogue.restores
        self._writer = catalogue.writer
        self._reader = catalogue.reader
        self._actor = actor
        self._names = names
        self._wrapping = wrapping
        self.spool = spool
        self.backups = backups
        self.reports = reports
        self._name = ""  # of the restore, once it has begun
        self._prints: dict[str, bytes] = {}
        self._versions: dict[str, int] = {}

    def wrapping_key(self) -> BackupKey:
        """See the port."""
        return self._wrapping

    def stored(self) -> Stored:
        """See the port. ReadOnly or NoLeader without a quorum."""
        view, audit = self._reader.view("linearizable"), self._reader.audit("stale")
        status, (node, cluster) = self._replicator.status(), self._names
        members = {m.member_id: MemberSpec(m.name, m.address, m.voter) for m in status.members}
        facts = Present(
            node_name=node,
            member_id=status.member_id,
            cluster_name=cluster,
            cluster_id=status.cluster_id,
            lineage=tuple((g.number, g.restore_id) for g in status.lineage),
            members=Configuration(members),
            revision=view.revision,
            epoch=view.epoch,
            time_ms=view.time_ms,
            counts=_counts(view),
            runs=True,
            is_rehearsal=self._replicator.machine.is_rehearsal,
        )
        return Stored(facts, view, status.applied_index, status.term, audit)

    def latest(self, _: Stored) -> Stored:
        """See the port."""
        return self.stored()

    def former(self, name: str) -> Stored | None:
        """A cluster that goes on has no former generation to go back to."""

    def prepare(self) -> None:
        """Nothing: the folders are there."""

    def stage(self, plan: RestorePlan, state: DumpState) -> None:
        """Sends the rows. CommandRejected conflict while another restore is under way."""
        try:
            self._send(f"archive {plan.archive.sha256}", state.view)
        except (NotApplied, OutcomeUnknown) as error:
            raise NotApplied(
                f"the restore broke off before anything was changed: {error.message}",
                hint=error.hint if isinstance(error, NotApplied) else _AGAIN,
            ) from error

    def _send(self, what: str, view: View) -> None:
        self._name = self._restores.begin(what, self._actor)
        kinds = [kind for kind in view.kinds if view.count(kind) and kind not in NOT_ARCHIVED]
        self._versions = view.versions
        self._prints = {kind: view.fingerprint(kind).to_bytes(32) for kind in kinds}
        _in_order(
            self._writer.submit(command, self._actor)
            for kind in kinds
            for command in staging_commands(self._name, kind, view.items(kind))
        )

    def publish(self, plan: RestorePlan) -> None:
        """Nothing: the rows are on every node, and nobody looks at them."""

    def switch(self, plan: RestorePlan, over: Stored | None = None) -> bool:
        """The one entry after which every node serves the restored state."""
        head, view = plan.archive.header, None if over is None else over.view
        expected = None if view is None else seen(view.tables)
        self._replicator.machine.await_restore(self._name)
        try:
            self._commit(plan.revision, head.time_ms, paused=plan.options.paused, over=expected)
        except OutcomeUnknown as error:
            done = f"epoch {plan.present.epoch + 1} is what heroctl status shows"
            error.hint = f"it is done if {done}; else run it again"
            raise
        except CommandRejected:
            if expected in (None, seen(self._reader.view("linearizable").tables)):
                raise
            return False
        return True

    def replaced(self, before: Stored) -> Stored | None:
        """See the port. The entry is applied here when a quorum confirms a read."""
        with suppress(NotApplied):
            self._reader.barrier("linearizable")
        view = self._replicator.machine.replaced(self._name)
        if view is None or before.view is None:
            return None
        if view.revision == before.view.revision:
            return before
        facts = replace(
            before.facts, revision=view.revision, time_ms=view.time_ms, counts=_counts(view)
        )
        return replace(before, facts=facts, view=view)

    def _commit(
        self, revision: int, time_ms: int, *, paused: bool, over: dict[str, bytes] | None = None
    ) -> None:
        command = CommitRestore(
            self._name, revision, time_ms, self._prints, bool(paused), over, self._versions
        )
        self._writer.write(command, self._actor)

    def renumber(self, revision: int) -> bool:
        """Restore the cluster's own rows at `revision`, which starts a new epoch.

        Return False, and change nothing, if rows were written in the meantime.
        """
        self._restores.drop_abandoned()
        view = self._reader.view("linearizable")
        expected = seen(view.tables)
        self._send("its own state", view)
        try:
            self._commit(revision, view.time_ms, paused=False, over=expected)
        except CommandRejected as error:
            if error.reason != "conflict":
                raise
            return False
        return True

    def wipe(self) -> None:
        """Leaves nothing but the records of backups: the keyring is a new one, too."""
        nothing = Content(StateMachine().view(), Keyring.create(), b"")
        state = state_for(
            nothing,
            self._wrapping,
            revision=1,
            epoch=1,
            time_ms=0,
            revoke_tokens=False,
            paused=False,
            audit=Audit(),
        )
        self._send("nothing", state.view)
        self._commit(0, 0, paused=False)

    def write_receipt(self, receipt: Mapping[str, Any]) -> None:
        """Nothing: the audit log has it."""

    def abort(self) -> None:
        """Forgets what was sent and not put in place."""
        if self._name:
            self._replicator.machine.replaced(self._name)  # nobody asks for it any more
            self._restores.end(self._name)


def _counts(view: View) -> dict[str, int]:
    """The numbers of rows, without those that wait for the commit."""
    return {kind: view.count(kind) for kind in view.kinds if not kind.startswith(STAGED)}


def _in_order(sent: Iterable[Future[Outcome]]) -> None:
    """Returns when all are applied; raises for the first that is not. A few are under way."""
    waiting: deque[Future[Outcome]] = deque()
    for future in sent:
        waiting.append(future)
        if len(waiting) >= _COMMANDS_IN_FLIGHT:
            written(waiting.popleft().result())
    for future in waiting:
        written(future.result())


def staging_commands(restore: str, kind: str, rows: Iterable[Row]) -> Iterator[Command]:
    """Yield the commands that stage the rows of one table."""
    for batch in _batches(rows):
        if pairs := [[key, row] for key, row in batch if row]:
            yield StageRows(restore, kind, pairs)
        if keys := [key for key, row in batch if not row]:
            yield StageEmptyRows(restore, kind, keys)


def _batches(rows: Iterable[Row]) -> Iterator[Sequence[Row]]:
    batch: list[Row] = []
    size = 0
    for key, row in rows:
        if batch and size + len(row) > _BATCH_BYTES:
            yield batch
            batch, size = [], 0
        batch.append((key, row))
        size += len(key.encode()) + len(row) + _RECORD_OVERHEAD_BYTES
    if batch:
        yield batch


class StagingCluster:
    """Sends the archive there, with a key that was made for it and opens nothing else."""

    def __init__(self, name: str, cluster: NamedCluster | None, keys: Sequence[BackupKey]) -> None:
        """`keys` open the archives; they stay here. `cluster` is None where server.yaml has none of
        that name: each test says so, or nobody would miss them."""
        self.name = name
        self._cluster = cluster
        self._keys = keys
        self._client: Client | None = None
        self._closed = threading.Event()

    def test(self, archive: Path) -> DrillResult:
        """See recovery/target.py. The archive gets its new key where it is."""
        if self._cluster is None:
            raise ConfigError(
                f"backup.test_restore.target is {self.name}, which clusters: does not name",
                hint=f"add it: clusters: {{{self.name}: {{addr: https://HOST:PORT, "
                "token_file: FILE}}",
            )
        if self._cluster.token_file is None:
            raise ConfigError(f"clusters.{self.name} has no token_file")
        token = read_secret(self._cluster.token_file, has_any_text=True)
        once = secrets.token_bytes(KEY_BYTES)
        try:
            rewrap(archive, self._keys, [BackupKey(once)])
        except WrongKey:
            raise
        except ArchiveError as error:
            return DrillResult((Check("archive", False, str(error)),), {})
        tls = ClientTls(self._cluster.ca_file, named_in=f"clusters.{self.name}.ca_file")
        headers = {KEY_HEADER: base64.b64encode(once).decode()}
        with Client(self._cluster.addr, token=token, tls=tls) as client:
            self._client = client
            found = self._in_turn(client, archive, headers)
        try:
            return DrillResult(tuple(Check(**each) for each in found["checks"]), found["seconds"])
        except (KeyError, TypeError) as error:
            raise NodeFault(f"{self.name} answered what no restore test says") from error

    def _in_turn(self, client: Client, archive: Path, headers: Mapping[str, str]) -> Any:
        """What the other side found. While it tests the backup of another cluster, which may well
        have the same schedule, this one waits."""
        until_s, (wait_s, longest_s) = time.monotonic() + _BUSY_TIMEOUT_S, _BUSY_WAIT_S
        while True:
            try:
                with faults(archive), archive.open("rb") as source:
                    size = archive.stat().st_size
                    return client.upload(PATH, {}, source, size, headers=headers).body
            except Busy:
                if time.monotonic() > until_s or self._closed.wait(wait_s):
                    raise
                wait_s = min(2 * wait_s, longest_s)

    def close(self) -> None:
        """Hangs up; the other side ends what it has begun, and wipes it."""
        self._closed.set()
        if self._client is not None:
            self._client.hang_up()
