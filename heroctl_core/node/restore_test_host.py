"""A cluster whose state is worth nothing, for the restore tests of another one.

It says so itself in server.yaml (`drill:`), and only who has that token may use it. The archive
comes with a key that opens nothing else. It is restored through Raft, paused and without its
tokens, so that nobody gets in by them; secrets are opened in memory only, and all is wiped at the
end. The cluster keeps its own id, nodes and backups.
"""

from __future__ import annotations

import hmac
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ..backup.save import keyring_of
from ..base.secret_files import read_secret
from ..catalogue.access_control.authorization import Actor
from ..catalogue.backup_records import Check
from ..catalogue.backups import TESTED
from ..catalogue.catalogue import Catalogue
from ..config.model import Config
from ..crypto.keys import BackupKey
from ..errors import ArchiveError, Busy, CommandRejected, RecoveryError
from ..raft.interface import Replicator
from ..recovery.checks import Examined, check_state, examine, find_malformed_tables
from ..recovery.facts import RestoreOptions
from ..recovery.target import DrillResult
from ..state.backups import PAUSED
from .lifecycle import Lifecycle

DRILL: Final = Actor("drill", operator=True, source="drill")
TEST_JOB: Final = "heroctl-restore-test"
_WAIT: Final = "wait until it is done"
_LOST_AFTER_S: Final = 5.0


class DrillHost:
    """Tests archives for whoever has the token. Any thread."""

    def __init__(
        self,
        config: Callable[[], Config],
        replicator: Replicator,
        lifecycle: Lifecycle,
        catalogue: Catalogue,
        keys: Sequence[BackupKey],
    ) -> None:
        """`config` gives the newest one, `keys` open the cluster's own keyring."""
        self._config = config
        self._replicator = replicator
        self._lifecycle = lifecycle
        self._catalogue = catalogue
        self._keys = keys
        self._lock = threading.Lock()

    def admit(self, authorization: str) -> None:
        """Nothing for who may test here now; CommandRejected denied, or Busy before a large archive
        is sent for nothing."""
        config = self._config()
        drill = config.drill
        if not drill.may_be_wiped or drill.token_file is None:
            raise CommandRejected(
                "denied",
                f"cluster {config.cluster.name} does not say that it may be wiped",
                hint="in its server.yaml: drill: {may_be_wiped: true, token_file: FILE}",
            )
        expected = f"Bearer {read_secret(drill.token_file, has_any_text=True)}"
        if not hmac.compare_digest(expected.encode(), authorization.encode(errors="replace")):
            raise CommandRejected("denied", "this is not the token of drill.token_file")
        if self._lock.locked():
            raise Busy("a restore test is under way here", hint=_WAIT)
        self._refuse_second(self._catalogue.backups.record(TESTED))

    def test(self, archive: Path, key: BackupKey) -> DrillResult:
        """What came back, and in which time; the cluster is empty afterwards, whatever happens."""
        if not self._lock.acquire(blocking=False):
            raise Busy("a restore test is under way here", hint=_WAIT)
        try:
            examined = examine(archive, [key])
            if isinstance(examined, Check):
                return DrillResult((examined,), {})
            self._refuse_own(examined)
            self._take()
            try:
                # First, too: the restore keeps a copy of what it finds, and a test that was killed
                # has left the rows of production.
                self._lifecycle.wipe(DRILL)
                # Before the restore does the same: a sample that this cluster takes of itself would
                # count as a row that came back.
                since = {"since_ms": self._replicator.time_ms()}
                self._catalogue.backups.change(PAUSED, lambda _: since, DRILL)
                return self._restored(archive, key, examined)
            finally:
                self._lifecycle.wipe(DRILL)
                self._catalogue.backups.change(TESTED, lambda _: None, DRILL)
        finally:
            self._lock.release()

    def finish(self) -> None:
        """Wipes what a test has left whose node was killed or is lost; a duty. What is not paused
        any more is somebody's own."""
        if not self._lock.acquire(blocking=False):
            return
        try:
            with suppress(Busy):
                self._take()
                if self._replicator.machine.is_paused and self._config().drill.may_be_wiped:
                    self._lifecycle.wipe(DRILL)
                self._catalogue.backups.change(TESTED, lambda _: None, DRILL)
        finally:
            self._lock.release()

    def _take(self) -> None:
        """Puts on record that this node has the rows of others here; Busy while another one has."""
        self._catalogue.view()  # the copy of this node may be old, most of all after a start
        member_id = self._replicator.status().member_id

        def taken(kept: Mapping[str, Any] | None) -> dict[str, str]:
            self._refuse_second(kept)
            return {"member": member_id}

        self._catalogue.backups.change(TESTED, taken, DRILL)

    def _refuse_second(self, kept: Mapping[str, Any] | None) -> None:
        """Busy when the record names another node, and that one is there."""
        status = self._replicator.status()
        others = {
            member.member_id: member.name
            for member in status.members
            if member.member_id != status.member_id
            and member.heard_s is not None
            and member.heard_s < _LOST_AFTER_S
        }
        if kept and (name := others.get(kept["member"])):
            raise Busy(f"a restore test is under way on {name}", hint=_WAIT)

    def _refuse_own(self, examined: Examined) -> None:
        """With one server.yaml for production and staging, and a wrong address in it, production
        would be wiped by its own test."""
        if examined.cluster_id == self._replicator.status().cluster_id:
            raise RecoveryError(
                "the archive is of the cluster that should be wiped for its test",
                hint="correct the address of backup.test_restore.target under clusters:",
            )

    def _restored(self, archive: Path, key: BackupKey, examined: Examined) -> DrillResult:
        options = RestoreOptions(
            confirm_cluster=examined.cluster_id,
            revoke_tokens=True,
            paused=True,
            by=DRILL.name,
        )
        times = [time.monotonic()]
        try:
            self._lifecycle.restore_online(archive, options, DRILL, keys=[key])
        except ArchiveError as error:  # all others say something about this cluster
            return DrillResult((Check("restore", False, str(error)),), {})
        except CommandRejected as error:
            # Malformed rows are refused before they are proposed. That is a fault of the backup,
            # so it must fail the test instead of looking like a problem of this cluster.
            if error.reason == "invalid" and (failed := find_malformed_tables(archive, [key])):
                return DrillResult(failed, {})
            raise
        times.append(time.monotonic())
        view = self._catalogue.view()
        self._catalogue.jobs.put(TEST_JOB, {"written": "by the restore test"}, actor=DRILL)
        times.append(time.monotonic())
        rows, keyring = examined.rows, keyring_of(view, self._keys)
        checks: list[Check] = []
        for kind in rows:  # of the ACL in the archive: its tokens must not open this cluster
            seen = examined.acl if kind == "acl" else view
            checks += check_state(seen, {kind: rows[kind]}, keyring, examined.metrics_ms)
        seconds = {"restore": times[1] - times[0], "write": times[2] - times[1]}
        return DrillResult(tuple(checks), seconds)
