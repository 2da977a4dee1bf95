"""Restores by a node that runs: the forced bootstrap of a survivor, and an archive in
place of the state of the whole cluster.

In a forced bootstrap the server is up, read-only, without a quorum. It freezes first – no votes,
acknowledgements or elections in the old generation from then on –, restores into its own folder and
goes on in the new generation, all in one process. Until CURRENT is changed an error lets the old
generation go on.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, TypeVar

from ..base.clock import Clock
from ..base.files import has_unit
from ..catalogue.access_control.authorization import LEADER, OPERATOR, Actor, check_right
from ..catalogue.backups import ORIGIN
from ..catalogue.catalogue import Catalogue
from ..config.model import Config
from ..crypto.keys import BackupKey
from ..errors import Busy, CommandRejected, NodeFault, OutcomeUnknown, RecoveryError
from ..raft.generations.messages import HAS_QUORUM
from ..raft.interface import Mode
from ..state.backups import PAUSED
from .generation_conflicts import Contests
from .keys import NodeKeys

if TYPE_CHECKING:
    from ..raft.datadir.directory import DataFolder
    from ..raft.runtime import Runtime
    from ..recovery.execution import PreparedRestore
    from ..recovery.facts import Peer, RestoreOptions, StoredEnds
    from ..recovery.online_target import RunningCluster
    from ..recovery.plan import RestorePlan
    from ..recovery.plan_json import RestoreReport
    from ..snapshot.archive import Archive

T = TypeVar("T")

_CALL_S: Final = 30.0
_SERVES_S: Final = 20.0
_ADVANCE_ATTEMPTS: Final = 10
_PENDING_PLANS_MAX: Final = 8


@dataclass(frozen=True, slots=True)
class PlannedOnly:
    """The report of a dry run: nothing was changed."""

    plan: RestorePlan

    def to_json(self) -> dict[str, Any]:
        """As the API answers."""
        from ..recovery.plan_json import shown_plan

        return {**shown_plan(self.plan), "dry_run": True}


class Lifecycle:
    """What the server's socket may ask of the node that it belongs to."""

    def __init__(
        self,
        runtime: Runtime,
        catalogue: Catalogue,
        folder: DataFolder,
        keys: NodeKeys,
        config: Config,
        clock: Clock,
        reloaded: Callable[[], Config],
    ) -> None:
        """`reloaded` returns the newest configuration, whose destinations may have changed."""
        self._reloaded = reloaded
        self._runtime = runtime
        self._catalogue = catalogue
        self._folder = folder
        self._keys = keys
        self._config = config
        self._clock = clock
        self._contests = Contests(runtime, self._on_engine, config.cluster.name, clock)
        self._restoring = Lock()
        self._shown: dict[str, RestorePlan] = {}  # by restore id, the newest last

    def join(self, address: str) -> None:
        """See server.node_interface.Lifecycle."""
        self._on_engine(lambda: self._folder.join(address))

    def force_bootstrap(
        self, archive: Path, options: RestoreOptions
    ) -> RestoreReport | PlannedOnly:
        """See server.node_interface.Lifecycle. Busy while another one is under way: the first to
        end would thaw the node while the other still writes into its folder."""
        self._refuse_quorum()
        with _opened(archive, self._keys.all, options) as opened:
            opened.verify()
            if options.dry_run:
                return self._show(self._prepared(opened, archive.name, options).plan)
            shown = self._shown_plan(options)
            if not self._restoring.acquire(blocking=False):
                raise Busy(
                    "another restore into this node is under way",
                    hint="wait until it is done: heroctl status shows the generation",
                )
            try:
                return self._restore_frozen(
                    lambda: self._prepared(opened, archive.name, options, shown)
                )
            finally:
                self._restoring.release()

    def restore_online(
        self,
        archive: Path,
        options: RestoreOptions,
        actor: Actor,
        *,
        keys: Sequence[BackupKey] = (),
    ) -> RestoreReport | PlannedOnly:
        """See server.node_interface.Lifecycle. What was sent of one that fails is forgotten on all
        nodes. `keys` of a restore test may open the archive beside those of this node, which keeps
        no report of it."""
        from ..recovery.restore import from_archive, prepare

        check_right(actor, "restore", "snapshot", "*")
        reports, keys = None if keys else self._folder.reports, [*keys, *self._keys.all]
        with _opened(archive, keys, options) as opened:
            target = self._running_cluster(actor, reports)
            source = from_archive(opened, options.archive_name or archive.name, keys)
            shown = None if options.dry_run else self._shown_plan(options)
            options = replace(self._completed(options), online=True)
            prepared = prepare(
                source,
                target,
                self._keys.all,
                options,
                self._clock,
                lambda _: (),
                shown=shown,
                find_ends=self._find_stored_ends,
            )
            if options.dry_run:
                return self._show(prepared.plan)
            plan = prepared.plan
            if plan.is_foreign and not plan.refusals and self._reloaded().backup.enabled:
                # Before the commit, because the leader takes a snapshot right after it.
                origin = {"epoch": plan.present.epoch + 1, "source": plan.archive.header.cluster_id}
                self._catalogue.backups.change(ORIGIN, lambda _: origin)
            try:
                return prepared.execute()
            finally:
                target.abort()

    def advance_epoch(self, stored: Sequence[tuple[int, int]]) -> None:
        """Start a new epoch with the same rows, above every stored pair of revision and time.

        Raises CommandRejected if the rows keep changing, and the errors of a write.
        """
        from ..recovery.revisions import choose_revision

        for _ in range(_ADVANCE_ATTEMPTS):
            now_ms, target = self._runtime.clock_ms(), self._running_cluster(LEADER)
            revision = choose_revision(now_ms, [(self._runtime.machine.revision, now_ms), *stored])
            try:
                if target.renumber(revision):
                    return
            finally:
                target.abort()
        raise CommandRejected(
            "conflict",
            "the cluster is written faster than it can move to a new epoch",
            hint="nothing was changed: stop the busiest writers, then run it again",
        )

    def wipe(self, actor: Actor) -> None:
        """Empties the running cluster, which is not paused any more then."""
        check_right(actor, "restore", "snapshot", "*")
        target = self._running_cluster(actor)
        try:
            target.wipe()
        finally:
            target.abort()
        self._catalogue.backups.change(PAUSED, lambda _: None, actor)

    def _running_cluster(self, actor: Actor, reports: Path | None = None) -> RunningCluster:
        from ..recovery.online_target import RunningCluster

        config = self._config
        return RunningCluster(
            self._runtime,
            self._catalogue,
            actor,
            names=(config.node.name, config.cluster.name),
            wrapping=self._keys.wrapping,
            spool=self._folder.spool,
            backups=self._folder.backups,
            reports=reports,
        )

    def _show(self, plan: RestorePlan) -> PlannedOnly:
        """The plan for the operator, who may come back with a yes to it."""
        self._shown[plan.done["restore_id"]] = plan
        for old in list(self._shown)[:-_PENDING_PLANS_MAX]:
            self._shown.pop(old, None)
        return PlannedOnly(plan)

    def _shown_plan(self, options: RestoreOptions) -> RestorePlan | None:
        """The plan that the operator said yes to, which counts once; None when they saw none."""
        if options.plan is None:
            return None
        if (plan := self._shown.pop(options.plan, None)) is None:
            raise CommandRejected(
                "conflict",
                f"this node knows no plan {options.plan} any more",
                hint="nothing was changed: run it again and look at the new plan",
            )
        return plan

    def resume(self, *, others_destroyed: bool, actor: Actor = OPERATOR) -> None:
        """See server.node_interface.Lifecycle."""
        is_contested = self._runtime.status().fencing == "contested"
        if self._runtime.machine.is_paused and not (is_contested or others_destroyed):
            self._catalogue.backups.change(PAUSED, lambda _: None, actor)
        else:
            self._contests.end(others_destroyed=others_destroyed)

    def yield_to(self, name: str, *, confirm_cluster: str) -> str:
        """See server.node_interface.Lifecycle."""
        return self._contests.yield_to(name, confirm_cluster=confirm_cluster)

    def _restore_frozen(self, prepare: Callable[[], PreparedRestore]) -> RestoreReport:
        self._freeze()
        before = self._folder.header
        try:
            report = prepare().execute()
        finally:
            # Whatever CURRENT names now is what the node serves; without a change it is as before.
            self._thaw()
        if self._folder.header != before:
            self._wait_until_it_serves()
        return report

    def _freeze(self) -> None:
        """Freezes the node. When that does not end in time it is undone as soon as it has ended."""
        try:
            self._on_engine(lambda: self._runtime.freeze("forced bootstrap"))
        except OutcomeUnknown:
            self._runtime.call(self._runtime.thaw)
            raise

    def _thaw(self) -> None:
        """Lets the node go on; unlike other calls this one runs however late it is."""
        try:
            self._runtime.call(self._runtime.thaw).result(_CALL_S)
        except TimeoutError as error:
            raise _unknown() from error

    def _on_engine(self, function: Callable[[], T]) -> T:
        """What `function` gives on the engine's thread. Busy when that had no time for it, and it
        will not run any more; OutcomeUnknown when it has begun and does not end."""
        called = self._runtime.call(function)
        try:
            return called.result(_CALL_S)
        except TimeoutError as error:
            if called.cancel():
                raise Busy(
                    f"the engine had no time for it within {_CALL_S:g} s: nothing was changed",
                    hint="look at the node's log and its disk, then run it again",
                ) from error
            raise _unknown() from error

    def _refuse_quorum(self) -> None:
        mode = self._runtime.status().mode
        if mode in (Mode.NORMAL, Mode.DEGRADED):
            raise RecoveryError(
                "this node has a quorum, so nothing has to be forced",
                hint=HAS_QUORUM,
            )

    def _prepared(
        self, opened: Archive, name: str, options: RestoreOptions, shown: RestorePlan | None = None
    ) -> PreparedRestore:
        from ..recovery.offline_target import FolderTarget
        from ..recovery.restore import from_archive, prepare

        config = self._config
        target = FolderTarget(
            self._folder,
            lambda: self._folder,
            node_name=config.node.name,
            cluster_name=config.cluster.name,
            address=self._runtime.address,
            wrapping=lambda: self._keys.wrapping,
            runs=True,
        )
        return prepare(
            from_archive(opened, options.archive_name or name, self._keys.all),
            target,
            self._keys.all,
            replace(self._completed(options), force_bootstrap=True),
            self._clock,
            self._probe,
            sorted(config.raft.peers.values()),
            shown=shown,
            find_ends=self._find_stored_ends,
        )

    def _find_stored_ends(self) -> StoredEnds:
        from ..recovery.stored_ends import find_stored_ends

        return find_stored_ends(self._reloaded(), self._keys.backup)

    def _completed(self, options: RestoreOptions) -> RestoreOptions:
        """The operator's words with what this node knows, and without what a plan need not keep."""
        versions = {each.section: each.version for each in self._runtime.machine.extensions}
        return replace(
            options, archive_name=None, file_key=None, has_unit=has_unit(), extensions=versions
        )

    def _probe(self, addresses: Sequence[str]) -> list[Peer]:
        name = self._config.cluster.name
        from .probing import probe_peers

        return probe_peers(addresses, name, self._keys.all, self._config, self._clock)

    def _wait_until_it_serves(self) -> None:
        until = time.monotonic() + _SERVES_S
        while time.monotonic() < until:
            status = self._runtime.status()
            if status.mode in (Mode.NORMAL, Mode.DEGRADED) and status.role == "leader":
                return
            if status.fencing == "contested":
                raise RecoveryError(
                    "; ".join(status.warnings) or "an older generation still serves",
                    hint="stop the nodes that it names, then start this node first",
                )
            time.sleep(0.02)
        raise NodeFault(
            f"the restored node does not serve after {_SERVES_S:g} s",
            hint="the restore is done and stays; heroctl status shows what the node waits for",
        )


def _opened(archive: Path, keys: Sequence[BackupKey], options: RestoreOptions) -> Archive:
    """The archive, by the key that came with it or by one of ours."""
    from ..snapshot.archive import FileKeys, open_archive

    own = None if options.file_key is None else FileKeys.of(options.file_key)
    allowed = not options.encrypted
    return open_archive(archive, keys, allow_unencrypted=allowed, file_keys=own)


def _unknown() -> OutcomeUnknown:
    return OutcomeUnknown(
        f"the engine is not done with it after {_CALL_S:g} s",
        hint="look at the node's log and its disk; heroctl status shows what came of it",
    )
