"""Run the recovery of an empty node with `cluster.recover`, and let `open` wait for it.

`recovery/automatic/__init__.py` explains the rules. This module connects them to the engine, the
data directory and the destinations of a running node.

The node holds (stays empty, and refuses reads) while it watches the sign of life, which a running
cluster overwrites at each destination. If the sign changes, the node marks itself as a copy of a
running deployment, unless the new sign is a final sign, which says that the old node has stopped
cleanly. After a restore, the node stores a claim (an object that announces the restore), and
confirms the restore if it finds no rival.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from ...backup.inventory.catalog import Location, open_location
from ...backup.inventory.destination_records import compute_url_id
from ...base import previous_release
from ...base.clock import Clock, rfc3339
from ...base.formatting import format_age
from ...base.threads.cancellation import cancellation_scope
from ...base.threads.library_threads import create_library_thread, join_threads
from ...config.model import Config, Storage, do_writes_wait
from ...errors import HeroctlError, Interrupted, NodeFault, RecoveryError
from ...raft.generations import markers
from ...raft.generations.rules import Hold
from ...raft.network.handshake import Relation
from ...recovery.automatic import destinations
from ...recovery.automatic.latest_state import fetch_latest_state
from ...recovery.automatic.observations import DestinationReading, LatestState, find_final_state
from ...recovery.automatic.procedure import RecoveryProcedure
from ...recovery.automatic.rules import (
    CONTACTING_PEERS,
    MANUAL_HINT,
    PeerSurvey,
    RecoveryAction,
    RecoveryDecision,
)
from ...recovery.facts import Claim, FinalState, RestoreOptions, StoredEnds
from ...recovery.source import stored_ends
from ...recovery.source.repository import RecoveredState
from ..restores.engine_calls import call_on_engine
from .handover import has_unconfirmed_recovery

if TYPE_CHECKING:
    from ...raft.datadir.directory import DataDirectory
    from ...raft.runtime import Runtime
    from ...recovery.planning.plan import RestorePlan
    from ..keys.loading import NodeKeys
    from ..restores.lifecycle import Lifecycle

_READ_INTERVAL_S: Final = 5.0
_POLL_S: Final = 0.05
_CONFIRMATION_GRACE_S: Final = 15.0  # An automatic confirmation normally takes a few seconds.
_CLOSE_TIMEOUT_S: Final = 2.0  # An unresponsive destination must not block shutdown.
_LOGGED_TOKENS_MAX: Final = 20

log: Final = logging.getLogger("heroctl.backup")


class AutomaticRecovery:
    """The thread that recovers a node that has started empty, until the node has a state."""

    def __init__(
        self,
        runtime: Runtime,
        lifecycle: Lifecycle,
        data_dir: DataDirectory,
        keys: NodeKeys,
        get_config: Callable[[], Config],
        clock: Clock,
    ) -> None:
        self._runtime = runtime
        self._lifecycle = lifecycle
        self._data_dir = data_dir
        self._keys = keys
        self._get_config = get_config
        self._clock = clock
        self._started_s = clock.monotonic_s()
        self._locations: list[Location] = []
        self._readings: Sequence[DestinationReading] = ()  # The last ones.
        self._has_fetched = False
        self._decision = CONTACTING_PEERS
        # Whether this node has waited for a recovery or begun one. If so, `open` must wait until
        # the restore is confirmed. The short wait for the peers' first responses does not count.
        self._has_held = has_unconfirmed_recovery(runtime)
        self._closing = threading.Event()
        self._thread = create_library_thread(self._run, name="heroctl-recover")

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def close(self) -> None:
        """Stop the thread. Call this before closing the runtime."""
        self._closing.set()
        join_threads([self._thread], _CLOSE_TIMEOUT_S)

    def wait(self) -> None:
        """Block until this node has a cluster, has one to join, or may found one (no backups).

        A node that has restored the backups, or has waited for a peer to do so, also waits until
        that restore is confirmed. If `open` returned earlier, the program's first read could fail.
        A program that exits on that error would restart again and again, and never let the recovery
        finish.

        The wait also ends if the node finds a rival cluster and becomes read-only.

        Raises:
            HeroctlError: The node has stopped itself.
        """
        runtime = self._runtime
        report_s = math.inf
        is_reported = False
        while not self.is_settled():
            # Log once why `open` still blocks. The confirmation may never come if the restored node
            # is lost, or if an operator has restored manually and forgotten to confirm.
            if (warning := runtime.status()._unconfirmed_warning) and not is_reported:
                report_s = min(report_s, self._clock.monotonic_s() + _CONFIRMATION_GRACE_S)
                if is_reported := self._clock.monotonic_s() >= report_s:
                    log.warning("open() is waiting for the confirmation. %s", warning)
            if runtime.fault is not None:
                raise runtime.fault
            if not self._thread.is_alive() and runtime.header is None:
                raise NodeFault("the recovery has stopped", hint="see the log, and start again")
            time.sleep(_POLL_S)

    def is_settled(self) -> bool:
        """Check whether `wait` would return now."""
        action = self._decision.action
        if self._runtime.header is not None:
            status = self._runtime.status()
            is_confirmed = bool(status.cluster_id) and status._unconfirmed_warning is None
            return not self._has_held or is_confirmed or status.fencing == "contested"
        if action is RecoveryAction.JOIN and self._has_held:
            survey = self.survey_peers()
            # The node may have joined since `header` was read. The next call of `is_settled` then
            # uses the node's own status.
            if survey.situation.local.cluster_id:
                return False
            hosts = survey.list_hellos(Relation.HOST)
            return not hosts or any(host.confirmed or host.contested for host in hosts)
        return action in (RecoveryAction.JOIN, RecoveryAction.FOUND)

    def _run(self) -> None:
        """Recover whenever the node is empty.

        A joining node becomes empty again if its cluster ends before adding it.
        """
        runtime = self._runtime
        while runtime.generations.may_need_recovery and runtime.fault is None:
            self._run_while_empty()
            self._decision = CONTACTING_PEERS
            if self._closing.wait(_POLL_S):
                return

    def _run_while_empty(self) -> None:
        procedure: RecoveryProcedure | None = None
        configured: Sequence[Storage] = ()
        while self._runtime.header is None and not (self._closing.is_set() or self._runtime.fault):
            try:
                # Start over if a reload has changed the destinations. A new destination has a
                # different sign, which would otherwise look like the write of a running cluster.
                if procedure is None or configured != self._get_config().backup.storage:
                    storages = self._get_config().backup.storage
                    self._locations = [open_location(storage) for storage in storages]
                    offsite = {storage.name for storage in storages if storage.offsite}
                    procedure = RecoveryProcedure(
                        self, self._clock, offsite, started_s=self._started_s
                    )
                    configured = storages
                self._record_decision(procedure.advance())
            except Interrupted:
                return
            except HeroctlError as error:
                if procedure is None or self._decision == CONTACTING_PEERS:
                    self._hold_for_error(error)
                else:
                    log.warning("the recovery is tried again after an error: %s", error)
            self._pause()

    def _hold_for_error(self, error: HeroctlError) -> None:
        """Show an error that prevents any decision as the reason why the node waits.

        The status would otherwise keep the initial hint, "no action is needed".
        """
        hold = Hold(error.message, error.hint or f"repair that; or, {MANUAL_HINT}")
        try:
            self.set_hold(hold)
        except HeroctlError:  # The engine is busy or stopping.
            log.warning("the recovery is tried again after an error: %s", error)
        else:
            self._record_decision(RecoveryDecision(RecoveryAction.WAIT, hold))

    def _record_decision(self, decision: RecoveryDecision) -> None:
        self._has_held |= decision.action is RecoveryAction.WAIT and decision != CONTACTING_PEERS
        self._decision = decision

    def _pause(self) -> None:
        """Wait for the next round, but return early if the node has a cluster or is closing."""
        interval_s = _POLL_S if self._decision == CONTACTING_PEERS else _READ_INTERVAL_S
        due_s = self._clock.monotonic_s() + interval_s
        while not self._closing.wait(_POLL_S):
            if self._runtime.header is not None or self._clock.monotonic_s() >= due_s:
                return

    def _raise_if_needless(self) -> None:
        if self._closing.is_set():
            raise Interrupted("this node is closing")
        if self._runtime.header is not None:
            raise Interrupted("this node has joined a cluster")

    # -- The `EmptyNode` interface

    def survey_peers(self) -> PeerSurvey:
        """Return what the engine knows about the other nodes."""

        def survey_on_engine() -> PeerSurvey:
            generations = self._runtime.generations
            situation = generations.collect_rule_inputs(self._clock.monotonic_s())
            joining = self._data_dir.read_marker("join")
            address = None if joining is None else str(joining["address"])
            return PeerSurvey(situation, generations.settings.peers, address)

        return call_on_engine(self._runtime, survey_on_engine)

    def read_destinations(self) -> Sequence[DestinationReading]:
        cluster = self._get_config().cluster.name
        with cancellation_scope(self._raise_if_needless):
            readings = destinations.read_destinations(self._locations, cluster, self._keys.all_keys)
        self._readings = readings
        return readings

    def list_claims(self) -> Sequence[Claim]:
        """Return the claims at those destinations that can be listed."""
        cluster = self._get_config().cluster.name
        with cancellation_scope(self._raise_if_needless):
            return destinations.list_readable_claims(self._locations, cluster)

    def has_copy_marker(self) -> bool:
        """Return whether the data directory marks this node as a copy of a running deployment."""
        try:
            return self._data_dir.read_marker(markers.COPY) is not None
        except HeroctlError as error:
            error.hint = (
                "the file records that another cluster was using the destination; if none is, "
                f"delete {self._data_dir.path / markers.COPY}.json"
            )
            raise

    def set_copy_marker(self, *, is_set: bool) -> None:
        """Store or delete the file that marks this node as a copy of a running deployment."""
        if is_set:
            self._data_dir.write_marker(markers.COPY, {})
        else:
            self._data_dir.clear_marker(markers.COPY)

    def set_hold(self, hold: Hold | None) -> None:
        """Tell the engine why the node must stay empty and refuse reads. None ends that hold."""
        if hold is None and self.survey_peers().is_sole:
            self._record_founding()
        call_on_engine(self._runtime, lambda: self._runtime.set_hold(hold))

    def _record_founding(self) -> None:
        """Store the marker by which this disk gives way to another founder at these destinations.

        It is never deleted, because a successor may have seen only this node's marked sign.
        """
        passed_over = sorted({each.sign.timeline for each in self._readings if each.sign})
        url_ids = [compute_url_id(storage) for storage in self._get_config().backup.storage]
        marker = {"passed_over": passed_over, "destinations": url_ids}
        self._data_dir.write_marker(markers.FOUNDING, marker)
        if passed_over:
            log.warning(
                "this node starts a new, empty cluster, because an earlier start has stored no "
                "snapshot%s",
                "" if do_writes_wait(self._get_config()) else "; any writes of that start are lost",
            )

    def restore_latest(
        self, destinations: Sequence[str], approve: Callable[[LatestState], FinalState | None]
    ) -> None:
        """Restore the latest state at these destinations, unless `approve` raises.

        Each deploy onto an empty disk leaves a generation of backups, and reading them all would
        make every start slower. After a final sign, the first attempt therefore reads only the
        recent generations.
        """
        self._has_held = True
        is_retry = self._has_fetched
        self._has_fetched = True
        may_skip_older = find_final_state(self._readings) is not None and not is_retry
        if not (may_skip_older and self._restore(destinations, approve, recent_only=True)):
            self._restore(destinations, approve, recent_only=False)

    def _restore(
        self,
        destinations: Sequence[str],
        approve: Callable[[LatestState], FinalState | None],
        *,
        recent_only: bool,
    ) -> bool:
        """Restore and return True, or return False if the older generations must be read too."""
        fetching = fetch_latest_state(
            self._get_config(),
            destinations,
            self._keys.backup,
            self._data_dir.spool,
            recent_only=recent_only,
        )
        with cancellation_scope(self._raise_if_needless), fetching as (state, latest):
            final = approve(latest)
            if recent_only and (final is None or not latest.names_older_timelines):
                return False
            self._raise_if_needless()

            def approve_plan(plan: RestorePlan) -> None:
                if approve(replace(latest, claims=plan.stored.claims)) != final:
                    raise RecoveryError("the sign of life has changed during the restore")
                self._raise_if_needless()

            options = RestoreOptions(
                newest=True,
                archive_name=state.name,
                by="recover",
                others_destroyed=True,
                _is_automatic=True,
                _final=final,
                _forgets_ancestors=self._runtime.generations.settings.listen is None,
                _copied_key_ids=() if final is None else final.copied_key_ids,
            )
            find_ends = partial(self._find_ends, state, destinations, recent_only=recent_only)
            # Turn cancellation off. The restore itself gives the node a cluster, which
            # `_raise_if_needless` would mistake for a join, and cancel the remaining steps.
            with cancellation_scope(lambda: None):
                report = self._lifecycle._restore_empty_node(
                    state.path, options, approve_plan, find_ends
                )
        level = logging.WARNING if final is None else logging.INFO
        writes_wait = do_writes_wait(self._get_config())
        text = describe_recovery(state, report.plan, writes_wait=writes_wait)
        if writes_wait and final is None and self._lifecycle._data.has_hooks:
            text += ". Any writes to the service's own data since its last save are lost"
        log.log(level, "%s", text)
        return True

    def _find_ends(
        self, state: RecoveredState, sources: Sequence[str], *, recent_only: bool
    ) -> StoredEnds:
        """Return where each timeline's backups end, and the claims, for the plan of the restore.

        `state` has just been downloaded from the destinations named in `sources`.
        """
        config = self._get_config()
        known = state.stored_ends
        has_read_all = all(storage.name in sources for storage in config.backup.storage)
        if recent_only and has_read_all and known is not None:
            # No node stores backups while the final sign is in place, so the download's listing is
            # still valid. Only the claims can have changed, if another empty node is recovering.
            return stored_ends.refresh_claims(config, known)
        stored = stored_ends.find_stored_ends(config, self._keys.backup, recent_only=recent_only)
        if known is None:
            return stored
        # Add what the download saw, in case this second listing has failed somewhere. If the plan
        # omitted an old backup or claim, the confirmation could later mistake it for that of a
        # rival cluster.
        ends = sorted({*stored.ends, *known.ends})
        claims = sorted({*stored.claims, *known.claims})
        return replace(stored, ends=tuple(ends), claims=tuple(claims))


def describe_recovery(state: RecoveredState, plan: RestorePlan, *, writes_wait: bool) -> str:
    """Describe the recovered state, and the writes and token revocations that may be lost."""
    age = format_age(max(0, plan.now_ms - state.time_ms) // 1000)
    if plan.options._final is not None:
        return (
            f"recovered the cluster from {state.name}. The old node stopped at revision "
            f"{state.revision}, which is {age} old, and no write is lost"
        )
    text = (
        f"recovered the cluster from {state.name}. The state is of {rfc3339(state.time_ms)}, "
        f"{age} ago, and "
    )
    if writes_wait:  # Writes do not wait in the previous release.
        exception = f"the old node had writes_wait off, or ran {previous_release.NAME} or older"
        return f"{text}no acknowledged write is lost, unless {exception}"
    text += "any later writes are lost"
    if not plan.revived:
        return text
    commands = "; ".join(token.command for token in plan.revived[:_LOGGED_TOKENS_MAX])
    if len(plan.revived) > _LOGGED_TOKENS_MAX:
        commands += "; heroctl acl token list shows the others"
    return f"{text}. Any token that was revoked since is valid again; to revoke each: {commands}"
