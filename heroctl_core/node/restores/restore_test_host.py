"""Host the restore tests of another cluster on a disposable staging cluster.

The staging cluster opts in with `drill:` in its server.yaml, and the caller must present the token
in `drill.token_file`. The archive arrives with a key that decrypts nothing else. The staging
cluster restores it through Raft while paused, which means without backups, retention, alerts or
expiry. The archive's access tokens are revoked, so that production's tokens do not work on staging.

Secrets are decrypted only in memory, and the state is wiped at the end. The staging cluster keeps
its own id, members and backups.
"""

from __future__ import annotations

import hmac
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...backup.runs.save import unwrap_keyring
from ...base.files.secret_files import read_secret
from ...base.token_text import extract_token
from ...config.model import Config
from ...crypto.keys import BackupKey
from ...errors import ArchiveError, Busy, CommandRejected, FileFault, RecoveryError, TooLarge
from ...raft.interface import Replicator
from ...recovery.applying.target import RestoreTestResult
from ...recovery.facts import RestoreOptions
from ...recovery.restore_tests.checks import (
    ExpectedState,
    examine_archive,
    find_malformed_tables,
    verify_restored_state,
)
from ...services.access_control.authorization import Actor
from ...services.backup_records.backup_records import Check
from ...services.backup_records.declarations import PAUSED, TEST_HOST
from ...services.backup_records.record_types import HostingMember, ModeStart
from ...services.catalogue import Catalogue
from ...services.resources.jobs import Jobs
from ...state.names import RESTORE_TEST_JOB
from .lifecycle import Lifecycle

RESTORE_TEST_ACTOR: Final = Actor("drill", operator=True, source="drill")
_WAIT_HINT: Final = "wait until it is done"
_LOST_AFTER_S: Final = 5.0


class DrillHost:
    """A service that runs other clusters' restore tests on this cluster.

    All methods are thread-safe.
    """

    def __init__(
        self,
        config: Callable[[], Config],
        replicator: Replicator,
        lifecycle: Lifecycle,
        catalogue: Catalogue,
        keys: Sequence[BackupKey],
    ) -> None:
        """Create the host. `keys` are those that decrypt this cluster's own keyring."""
        self._config = config
        self._replicator = replicator
        self._lifecycle = lifecycle
        self._catalogue = catalogue
        self._keys = keys
        self._lock = threading.Lock()

    def admit(self, authorization: str) -> None:
        """Check that the caller may start a restore test now, before it uploads an archive.

        Raises:
            Denied: This cluster may not be wiped, or the token is wrong.
            Busy: Another restore test is in progress.
            FileFault: This node cannot read `drill.token_file`.
        """
        config = self._config()
        drill = config.drill
        if not drill.may_be_wiped or drill.token_file is None:
            raise CommandRejected(
                "denied",
                f"cluster {config.cluster.name} does not allow restore tests to wipe it",
                hint="add to its server.yaml: drill: {may_be_wiped: true, token_file: FILE}, "
                "and reload its nodes",
            )
        try:
            token = extract_token(read_secret(drill.token_file, allow_any_text=True))
        except FileFault as error:
            # The production cluster shows this error, and may have its own file at the same path.
            # Name the staging cluster, so that the operator looks on the right machine.
            raise FileFault(
                f"the staging cluster {config.cluster.name} cannot read its drill.token_file: "
                f"{error.message}",
                hint=error.hint and f"on the staging node, {error.hint}",
            ) from error
        expected = f"Bearer {token}"
        if not hmac.compare_digest(expected.encode(), authorization.encode(errors="replace")):
            raise CommandRejected(
                "denied",
                "the token does not match drill.token_file",
                hint="copy that file to the token_file of this target under clusters:",
            )
        if self._lock.locked():
            raise Busy("a restore test is in progress on this node", hint=_WAIT_HINT)
        self._check_no_other_test_is_running(TEST_HOST.read(self._catalogue.backups))

    def test(self, archive: Path, key: BackupKey) -> RestoreTestResult:
        """Restore an archive into this cluster, verify it, and wipe the cluster again.

        This blocks until the test is over. The cluster is wiped even if the restore fails. A
        damaged archive gives a failed check.

        Raises:
            Busy: Another restore test is in progress.
            WrongKey: `key` does not decrypt the archive.
            RecoveryError: The archive is a backup of this cluster.
        """
        if not self._lock.acquire(blocking=False):
            raise Busy("a restore test is in progress on this node", hint=_WAIT_HINT)
        try:
            examined = examine_archive(archive, [key])
            if isinstance(examined, Check):
                return RestoreTestResult((examined,), {})
            self._check_archive_is_from_another_cluster(examined)
            self._reserve_cluster_for_restore_test()
            try:
                # An earlier test that was killed may have left production rows behind. Wipe them
                # first, or the restore would keep them on this disk in its safety copy.
                self._lifecycle.wipe(RESTORE_TEST_ACTOR)
                # The restore pauses the cluster only when it commits. One of this cluster's own
                # metric samples could then be in flight, and count as a restored row. So pause the
                # cluster now.
                since = ModeStart(since_ms=self._replicator.time_ms())
                PAUSED.write(self._catalogue.backups, since, RESTORE_TEST_ACTOR)
                return self._restore_and_verify(archive, key, examined)
            finally:
                self._lifecycle.wipe(RESTORE_TEST_ACTOR)
                TEST_HOST.delete(self._catalogue.backups, RESTORE_TEST_ACTOR)
        finally:
            self._lock.release()

    def finish(self) -> None:
        """Wipe the state left by a restore test whose node was killed or lost.

        The node calls this periodically. A killed test leaves the cluster paused. If the pause has
        ended, someone may be using the cluster, so it is not wiped.
        """
        if not self._lock.acquire(blocking=False):
            return
        try:
            with suppress(Busy):
                self._reserve_cluster_for_restore_test()
                if self._replicator.machine.is_paused and self._config().drill.may_be_wiped:
                    self._lifecycle.wipe(RESTORE_TEST_ACTOR)
                TEST_HOST.delete(self._catalogue.backups, RESTORE_TEST_ACTOR)
        finally:
            self._lock.release()

    def _reserve_cluster_for_restore_test(self) -> None:
        """Record that this node runs a restore test, or raise Busy if another node does."""
        # Catch up with the leader first. A node that has just started may otherwise act on an
        # outdated record of which member runs a test.
        self._catalogue.view()
        member_id = self._replicator.status().member_id

        def build_test_ownership_record(record: HostingMember | None) -> HostingMember:
            self._check_no_other_test_is_running(record)
            return {"member": member_id}

        TEST_HOST.change(self._catalogue.backups, build_test_ownership_record, RESTORE_TEST_ACTOR)

    def _check_no_other_test_is_running(self, record: HostingMember | None) -> None:
        status = self._replicator.status()
        others = {
            member.member_id: member.name
            for member in status.members
            if member.member_id != status.member_id
            and member.heard_s is not None
            and member.heard_s < _LOST_AFTER_S
        }
        if record and (name := others.get(record["member"])):
            raise Busy(f"a restore test is in progress on {name}", hint=_WAIT_HINT)

    def _check_archive_is_from_another_cluster(self, examined: ExpectedState) -> None:
        """Raise RecoveryError if the archive is a backup of this cluster.

        If production and staging share a server.yaml with a wrong address, production would
        otherwise be wiped by its own test.
        """
        if examined.cluster_id == self._replicator.status().cluster_id:
            raise RecoveryError(
                "the restore test would wipe the cluster that the archive comes from",
                hint="correct the address of backup.test_restore.target under clusters:",
            )

    def _restore_and_verify(
        self, archive: Path, key: BackupKey, examined: ExpectedState
    ) -> RestoreTestResult:
        options = RestoreOptions(
            confirm_cluster=examined.cluster_id,
            revoke_tokens=True,
            paused=True,
            by=RESTORE_TEST_ACTOR.name,
        )
        times = [time.monotonic()]
        try:
            self._lifecycle.restore_online(archive, options, RESTORE_TEST_ACTOR, keys=[key])
        # Only a fault of the backup gives a failed check. Problems of the staging cluster are
        # raised.
        except ArchiveError as error:
            return RestoreTestResult((Check("restore", False, str(error)),), {})
        except CommandRejected as error:
            # The restore rejects malformed rows as an invalid command. They are a fault of the
            # backup, so report a failed check instead of an error of the staging cluster.
            if error.reason == "invalid" and (failed := find_malformed_tables(archive, [key])):
                return RestoreTestResult(failed, {})
            raise
        times.append(time.monotonic())
        view = self._catalogue.view()
        write_test_job(self._catalogue.jobs)
        times.append(time.monotonic())
        rows = examined.rows
        keyring = unwrap_keyring(view, self._keys)
        checks: list[Check] = []
        # Check the archive's own ACL, because its tokens were not restored into this cluster.
        for kind in rows:
            checked_view = examined.acl if kind == "acl" else view
            checks += verify_restored_state(checked_view, {kind: rows[kind]}, keyring)
        seconds = {"restore": times[1] - times[0], "write": times[2] - times[1]}
        return RestoreTestResult(tuple(checks), seconds)


def write_test_job(jobs: Jobs) -> None:
    """Commit one write, to show that a restored cluster works."""
    # If the restored state is already at the row limit, the write is rejected. The rejection also
    # goes through the Raft log, so it shows just as well that the cluster works.
    with suppress(TooLarge):
        jobs.put(RESTORE_TEST_JOB, {"written": "by the restore test"}, actor=RESTORE_TEST_ACTOR)
