"""Run the rounds of self-repair at one destination: verify, confirm, replace and report.

Every finding passes through the replicated damage record, whatever its source. The leader acts on
all of them. Another node acts only on snapshots that its own backup directory has, because the
leader cannot read those.

An unreadable object is left alone, and so is a directory without any of its snapshots, because its
disk may not be mounted.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from ...base.clock import Clock
from ...catalogue.reads import wait_until_current
from ...catalogue.records.backup_records import (
    LOCAL_PREFIX,
    CopyState,
    Run,
    RunState,
    filter_copies,
    list_active_locations,
)
from ...catalogue.records.backup_store import Backups, change_damage, read_damage
from ...catalogue.records.damage import DamageFinding
from ...catalogue.records.declarations import DELETING
from ...config.model import Config
from ...config.retention_policy import RetentionPolicy
from ...errors import FileFault, PermissionMissing, StorageError
from ...raft.interface import Mode, Replicator
from ..conflicts.other_histories import describe_other_history
from ..health.safety import read_evidence
from ..inventory.catalog import Catalog, Location
from ..inventory.destination_contents import list_stored_archives
from ..inventory.evicted import infer_evicted_records
from ..inventory.findings import find_latest_window_start_ms
from ..naming.ownership import Owner
from ..runs.scheduling import retry_after_ms
from ..storage.directory import METADATA_DIR
from . import rules
from .reading import ObjectReader
from .replacement import Replacer
from .rules import ClusterCondition, Condition, OtherCopies, RepairFacts, Step
from .verification import ROUND_INTERVAL_S, VerificationRound

_HOLDER_WAIT_MS: Final = 60_000  # The time that another node gets to upload its copy.
_LOST_RETRY_S: Final = 86_400  # An intact copy of a lost object may turn up.
_SNAPSHOT_LOCK: Final = threading.Lock()  # All destinations share the limit on snapshots.

log: Final = logging.getLogger("heroctl.backup")


class SelfRepair:
    """The self-repair of one destination or of this node's backup directory. Not thread-safe."""

    def __init__(
        self,
        config: Config,
        replicator: Replicator,
        backups: Backups,
        clock: Clock,
        reader: ObjectReader,
        location: Location,
        others: Sequence[Location],
        *,
        key_ids: Callable[[], Sequence[str]],
        unsent_dir: Path,
    ) -> None:
        """Set up repairs of `location` from `others`. The node encrypts for `key_ids`."""
        self._config = config
        self._replicator = replicator
        self._backups = backups
        self._clock = clock
        self._reader = reader
        self._location = location
        self._name = location.name
        self._replacer = Replacer(
            backups, location, others, reader, self.read_facts, key_ids, unsent_dir
        )
        self._last_inputs: object = None
        self._seen: set[DamageFinding] = set()  # The findings that need no immediate round.
        self._troubled_rounds = 0
        self._next_round_s = self._next_lost_retry_s = 0.0  # These are monotonic times.

    def run_due(self) -> None:
        """Run a round once an hour, on becoming leader, and as soon as there is a new finding.

        After a finding or an error, the next round follows in a minute, with exponential backoff.
        """
        if not rules.may_repair(self._read_cluster_condition()):
            return
        status = self._replicator.status()
        findings = self._read_findings()
        is_verifier = status.role == "leader" and not self._name.startswith(LOCAL_PREFIX)
        inputs = (status.term, self._list_triggers())
        now_s = self._clock.monotonic_s()
        is_new = inputs != self._last_inputs or not self._seen.issuperset(findings)
        if not (is_verifier or findings) or not (is_new or now_s >= self._next_round_s):
            return
        self._last_inputs = inputs
        self._seen = {*findings}
        is_troubled = True
        try:
            is_troubled = self._run_round(is_verifier=is_verifier)
        except PermissionMissing as error:  # This is expected with write-only credentials.
            log.debug("cannot verify the backups at %s: %s", self._name, error)
            is_troubled = False
        finally:
            self._troubled_rounds = self._troubled_rounds + 1 if is_troubled else 0
            wait_s = (
                retry_after_ms(self._troubled_rounds) / 1000 if is_troubled else ROUND_INTERVAL_S
            )
            self._next_round_s = now_s + wait_s

    def read_facts(self) -> RepairFacts:
        """Read the current records, and then list the destination's snapshots.

        In this order, a snapshot that is being uploaded cannot appear to be missing.
        """
        wait_until_current(self._replicator)
        status = self._replicator.status()
        block = self._config.backup
        backups = self._backups
        members = (member.name for member in status.members)
        locations = list_active_locations((entry.name for entry in block.storage), members)
        deleting = DELETING.read_all(backups).values()
        archives = [*filter_copies(backups.archives(), locations)]
        listed = list_stored_archives(self._location.snapshots)
        runs = backups.runs()
        sizes = {name: entry.size_bytes for name, entry in listed.items()}
        owner = Owner(self._config.cluster.name, status.cluster_id)
        evicted = infer_evicted_records(self._name, sizes, archives, runs)
        paths = (entry.path for entry in block.storage if entry.name == self._name)
        return RepairFacts(
            self._name,
            owner,
            (status.lineage[-1].number, status.lineage[-1].restore_id),
            self._read_cluster_condition(),
            RetentionPolicy.from_config(block),
            self._replicator.clock_ms(),
            [*archives, *(archive for archive in evicted if owner.owns(archive.name))],
            runs,
            {entry["name"] for entry in deleting if entry["destination"] == self._name},
            sizes,
            any(path is not None and not (path / METADATA_DIR).is_dir() for path in paths),
        )

    def _read_cluster_condition(self) -> ClusterCondition:
        status = self._replicator.status()
        machine = self._replicator.machine
        destinations = [entry.name for entry in self._config.backup.storage]
        other = describe_other_history(self._replicator, self._backups, self._name, destinations)
        return ClusterCondition(
            status.mode in (Mode.NORMAL, Mode.DEGRADED) and status.fencing == "serving",
            machine.is_paused,
            machine.is_rehearsal,
            has_conflict=other is not None,
        )

    def _read_findings(self) -> tuple[DamageFinding, ...]:
        return read_damage(self._backups, self._name).findings

    def _list_triggers(self) -> list[object]:
        """Return the other records whose change calls for a round."""
        states = {CopyState.MISSING, CopyState.FAILED}
        states |= {CopyState.OK} if self._read_findings() else set()
        copies = ((a, a.copies.get(self._name)) for a in self._backups.archives())
        return [
            *(
                (a.name, c.state, rules.list_holders(a))
                for a, c in copies
                if c and c.state in states
            ),
            *(test.name for test in self._backups.restore_tests()[:1]),
        ]

    def _run_round(self, *, is_verifier: bool) -> bool:
        """Verify the destination and act on its findings. Return whether any of them was open."""
        facts = self.read_facts()
        if is_verifier:
            self._verify(facts)
            self._answer_failed_test(facts)
        findings = self._read_findings()
        if not self._seen.issuperset(findings):  # A new one may concern a newer snapshot.
            facts = self.read_facts()
        self._seen.update(findings)
        if self._clock.monotonic_s() >= self._next_lost_retry_s and findings:
            self._next_lost_retry_s = self._clock.monotonic_s() + _LOST_RETRY_S
            retried = {*findings}
        else:
            retried = {finding for finding in findings if finding.lost_until is None}
            # An operator may have put a lost snapshot back.
            retried |= {each for each in findings if each.is_missing and each.name in facts.listed}
        is_troubled = False
        for finding in findings:
            step = rules.decide_repair(finding, facts, Condition.BAD)
            if step is Step.FORGET:
                self._record(finding, [])
            elif step is Step.REPLACE and finding in retried:
                if is_verifier or self._config.node.name in _list_holder_nodes(finding, facts):
                    self._repair(finding, is_verifier=is_verifier)
                    is_troubled |= finding.lost_until is None
            elif is_verifier and rules.looks_unmounted(facts):
                is_troubled = True
        return is_troubled

    def _verify(self, facts: RepairFacts) -> None:
        verification = VerificationRound(self._backups, self._location, self._reader, facts)
        intervals = {entry.name: entry.verify_every_days for entry in self._config.backup.storage}
        try:
            verification.run(intervals[self._name])
        except StorageError as error:
            log.warning("cannot verify all backups at %s: %s", self._name, error)
        gaps = {finding for finding in verification.findings if finding.name is None}
        # Changes that expired under a shorter window do not come back when it is raised.
        former = replace(facts, expired_ms=self._read_expiry_ms(facts.now_ms)) if gaps else facts
        found = [
            finding
            for finding in verification.findings
            if rules.decide_repair(finding, former if finding in gaps else facts, Condition.BAD)
            is not Step.FORGET
        ]
        if found and rules.looks_unmounted(facts):
            log.error("%s has none of its snapshots: mount its disk, or run a backup", self._name)
        change_damage(self._backups, self._name, lambda damage: damage.add(found))

    def _read_expiry_ms(self, now_ms: int) -> int:
        """Return the time up to which the policies in the stored snapshots let changes expire."""
        snapshots = Catalog([self._location], self._config.cluster.name, ()).snapshots.values()
        windows = (
            (header.created_ms, header.retention.changes_days if header.retention else 0)
            for snapshot in snapshots
            if (header := snapshot.header)
        )
        return find_latest_window_start_ms(windows, now_ms)

    def _answer_failed_test(self, facts: RepairFacts) -> None:
        """Take a snapshot if a restore test has failed although its objects are intact."""
        evidence = read_evidence(self._backups, facts.generation[0])
        for doubt in {*evidence.list_findings(self._name)} - {*self._read_findings()}:
            if doubt.found_by == "restore test" and rules.may_answer_failed_test(doubt, facts):
                self._request_snapshot(f"a restore test failed for {self._name}")

    def _repair(self, finding: DamageFinding, *, is_verifier: bool) -> None:
        """Confirm a finding, replace what is bad, and record what remains."""
        facts = self.read_facts()
        try:
            faults = self._replacer.examine(finding, facts)
            condition = Condition.BAD if faults else Condition.INTACT
        except (StorageError, FileFault) as error:
            log.warning("cannot check a finding at %s: %s", self._name, error)
            faults = [finding]
            condition = Condition.UNREADABLE
        step = rules.decide_repair(finding, facts, condition)
        # Another node may see a different directory than the leader, so it disproves nothing.
        if step is Step.FORGET and is_verifier:
            self._record(finding, [])
        elif step is Step.REPLACE:
            remaining = [item for fault in faults for item in self._replace(fault, facts)]
            if not remaining:
                self._record(finding, [])
            elif is_verifier:
                self._record(finding, self._handle_unrepaired(finding, remaining))

    def _replace(
        self, fault: DamageFinding, facts: RepairFacts
    ) -> list[tuple[DamageFinding, OtherCopies]]:
        """Replace bad objects and read them back. Return those that are still bad."""
        try:
            copies = self._replacer.replace(fault, facts)
            remaining = self._replacer.examine(fault, self.read_facts())
        except (StorageError, FileFault) as error:
            log.warning("cannot repair the backups at %s: %s", self._name, error)
            return [(fault, OtherCopies.UNREACHABLE)]
        if not remaining:
            log.warning("repaired the backups at %s, where %s", self._name, fault.describe())
        is_recent = abs(facts.now_ms - fault.found_ms) < _HOLDER_WAIT_MS
        if is_recent and _list_holder_nodes(fault, facts) - {self._config.node.name}:
            copies = OtherCopies.AWAITED
        return [(item, copies) for item in remaining]

    def _handle_unrepaired(
        self, finding: DamageFinding, remaining: Sequence[tuple[DamageFinding, OtherCopies]]
    ) -> list[DamageFinding]:
        """Take a snapshot or report the loss, and return the findings to record."""
        facts = self.read_facts()
        faults = [fault for fault, _ in remaining]
        if finding.lost_until is not None and faults == [rules.reopen(finding)]:
            return [finding]
        known = [*faults, *self._read_findings()]
        results = []
        for fault, copies in remaining:
            step = rules.decide_repair(fault, facts, Condition.BAD, copies)
            if step is Step.SNAPSHOT:
                self._request_snapshot(f"at {self._name}, {fault.describe()}")
            if step is Step.REPORT_LOST:
                start_ms = self._replacer.read_time_ms(fault.after, facts)
                results.append(rules.mark_lost(fault, facts, known, start_ms))
                log.error("cannot repair the backups at %s: %s", self._name, results[-1].describe())
            else:
                results.append(fault)
                if copies is OtherCopies.NONE:
                    log.error("no intact copy repairs %s, where %s", self._name, fault.describe())
        return results

    def _record(self, finding: DamageFinding, successors: Sequence[DamageFinding]) -> None:
        self._seen.update(successors)
        change_damage(
            self._backups, self._name, lambda kept: kept.remove(finding.__eq__).add(successors)
        )

    def _request_snapshot(self, reason: str) -> None:
        with _SNAPSHOT_LOCK:
            now_ms = self._replicator.clock_ms()
            node = self._config.node.name
            if rules.may_take_snapshot(self._backups.runs(), now_ms):
                log.warning("requesting a snapshot: %s", reason)
                member_id = self._replicator.status().member_id
                run = Run(now_ms, now_ms, node, member_id, by_hand=True, by=rules.REQUESTED_BY)
                self._backups._put_run(replace(run, state=RunState.REQUESTED))


def _list_holder_nodes(finding: DamageFinding, facts: RepairFacts) -> set[str]:
    """Return the nodes whose backup directory has a snapshot that a finding concerns."""
    bad = rules.select_snapshots(finding, facts) if finding.kind == "snapshot" else []
    return {
        holder.removeprefix(LOCAL_PREFIX)
        for archive in facts.archives
        if any(rules.has_same_content(archive.name, other.name) for other in bad)
        for holder in rules.list_holders(archive)
    }
