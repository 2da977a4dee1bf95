"""Check everything that a node's backups depend on: keys, destinations, disk and schedule.

The checks use the configuration, so they work without a running node. A running node also knows
whether an operator has confirmed a copy of its key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Protocol

from ...backup.destination_doctor import (
    Finding,
    Level,
    advise_expiring_versions,
    check_destination,
    check_former_key,
    check_keys,
    check_schedule,
    check_segment_storage,
    check_space,
    finding_from_error,
    ok_finding,
)
from ...backup.inventory.destination_contents import list_stored_archives
from ...backup.inventory.destination_records import list_moved_destinations
from ...backup.naming.names import ArchiveName
from ...backup.naming.ownership import Owner
from ...backup.runs.rehearsal import refuse_in_rehearsal
from ...backup.shared_directory import check_visibility
from ...backup.storage.base import BackupStorage
from ...backup.storage.factory import open_segment_storage, open_storage
from ...backup.storage.mount_point import check_mounted
from ...backup.storage.parallel import call_in_parallel
from ...backup.storage.s3_errors import S3RetryPolicy
from ...backup.storage.watchdog import Watchdog
from ...base.clock import Clock, SystemClock, rfc3339
from ...config.model import Backup, Config, Storage
from ...config.shared import find_overriding_blocks
from ...crypto.keys import list_key_ids, load_key_file
from ...crypto.recipients import Recipient
from ...errors import HeroctlError, NotApplied, StorageError, WrongKey
from ...responses.backup_holds import BackupHold, iter_backup_holds
from ...services.access_control.authorization import Actor, check_permission
from ...services.backup_records.backup_failures import list_hook_failures
from ...services.backup_records.backup_records import LOCAL_PREFIX
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import FORMER_DESTINATIONS, KEY_COPIES
from ...services.backup_records.record_types import KeyCopy
from .stored_copies import diagnose_stored_copies

if TYPE_CHECKING:
    from ...alerts.alerts import Alerts
    from ...backup.runs.planned import Planned
    from ...raft.interface import Replicator
    from ...responses.backups import BackupKeyJson
    from ...server.status import Status
    from ..keys.loading import NodeKeys
    from ..monitoring.unreadable_files import UnreadableFileReporter
    from .auto_recovery import RecoveryContext

# An operator is waiting, so retries are brief. Without any, one 503 would abort a recovery.
INTERACTIVE_RETRY_POLICY = S3RetryPolicy(
    idle_timeout_s=10.0, waits_s=(0.5, 1.0, 2.0), retries_unreachable=False
)


def examine_backup_setup(
    config: Config,
    clock: Clock | None = None,
    copied: Mapping[str, str] | None = None,
    used: Sequence[str] | None = None,
    next_ms: int | None = None,
    failing: Mapping[str, str] | None = None,
    cluster_id: str | None = None,
    channels: Sequence[str] = (),
    observe_recovery: Callable[[], RecoveryContext] | None = None,
) -> list[Finding]:
    """Run all backup checks and return the findings.

    Only a running node can supply the arguments after `clock`.

    Args:
        config: The node's configuration.
        clock: The clock to use, by default the system clock.
        copied: The time at which a copy of each key was confirmed, by key id.
        used: The ids of the keys that the node loaded at startup.
        next_ms: The start time of the next scheduled backup.
        failing: The latest delivery error of each failing alert channel, by name.
        cluster_id: The id of the node's cluster.
        channels: The names of the node's alert channels, including its program's functions.
        observe_recovery: Returns what the node knows about its automatic recovery.
    """
    clock = clock or SystemClock()
    backup = config.backup
    node = config.node
    key_ids, findings = _load_key_ids(backup)
    recipient_ids = [Recipient.parse(text).key_id for text in backup.encryption_recipients]
    if used is not None and key_ids and key_ids[0] not in used:
        path = backup.encryption_key_file[0]
        text = f"{path} has key {key_ids[0]}, but the node is running with a different key"
        action = "put the old file back, or restart the node to use the new key"
        if not set(used).isdisjoint(key_ids):
            action += "; after heroctl key install on every node, run heroctl key finish KIT"
            key_ids.sort(key=lambda key_id: key_id not in used)
        findings.append(Finding(Level.WARN, "key", text, action))
    if key_ids or not findings:
        findings += check_keys(
            key_ids, [key_id for key_id in recipient_ids if key_id not in key_ids], copied
        )
    findings += check_schedule(backup, clock.time_ms(), next_ms)
    findings += _check_restore_test_target(config)
    if backup.enabled:
        findings.append(_check_alert_channels_work(config, failing or {}, channels))
    probed = diagnose_backup_destinations(config, [*key_ids, *recipient_ids], clock, cluster_id)
    if node.data_dir.is_dir():
        findings.append(check_space(node.data_dir, backup, probed))
    findings += probed
    if config.cluster.recover:
        # This import loads the engine and the code for restores.
        from .auto_recovery import RecoveryContext, diagnose_recovery

        context = RecoveryContext() if observe_recovery is None else observe_recovery()
        findings += diagnose_recovery(config, context, INTERACTIVE_RETRY_POLICY)
    return findings


def _check_restore_test_target(config: Config) -> list[Finding]:
    """Warn if scheduled restore tests name a cluster whose address this node does not know."""
    target = config.backup.test_restore.target
    if not config.backup.test_restore.enabled or not target or target in config.clusters:
        return []
    text = (
        f"backup.test_restore.target is {target}, which is not defined in clusters: "
        "restore tests cannot run"
    )
    action = (
        f"add clusters: {{{target}: {{addr: https://HOST:PORT, token_file: FILE}}}} to each "
        "node's configuration, or remove the target to test in a temporary local node"
    )
    return [Finding(Level.WARN, "restore test", text, action)]


def _check_alert_channels_work(
    config: Config, failing: Mapping[str, str], channels: Sequence[str]
) -> Finding:
    """Check that a working alert channel will report backup failures."""
    if failing:
        text = "; ".join(f"delivery to {name} failed: {error}" for name, error in failing.items())
        return Finding(Level.WARN, "alerts", text, "fix the channel, then run heroctl alert test")
    if names := channels or [channel.name for channel in config.alerts]:
        return ok_finding("alerts", f"failures are reported to {', '.join(names)}")
    place = "server.yaml"
    if config.cluster.shared and "alerts" not in find_overriding_blocks(config):
        place = "the output of heroctl config show --shared, run heroctl config share FILE"
    action = (
        f"add a channel to {place} and test it with heroctl alert test; for example "
        "alerts: [{type: slack, name: chat, url_file: /etc/heroctl/chat.url}]"
    )
    if config._is_from_arguments:
        action = (
            "pass a channel to open() or connect() and test it with heroctl alert test; for "
            'example alerts=[{"type": "slack", "name": "chat", "url": URL}]'
        )
    return Finding(Level.WARN, "alerts", "no alert channel reports backup failures", action)


def _load_key_ids(backup: Backup) -> tuple[list[str], list[Finding]]:
    key_ids = []
    findings = []
    for path in backup.encryption_key_file:
        try:
            key_ids += list_key_ids([load_key_file(path)])
        except HeroctlError as error:
            findings.append(finding_from_error("key", error))
    return key_ids, findings


def diagnose_backup_destinations(
    config: Config, key_ids: Sequence[str], clock: Clock, cluster_id: str | None
) -> list[Finding]:
    """Check all destinations concurrently, and the local backup directory if it exists."""

    def is_from_this_cluster(archive: ArchiveName) -> bool:
        if cluster_id is None:
            return archive.cluster == config.cluster.name
        return Owner(config.cluster.name, cluster_id).owns(archive)

    def diagnose_destination(destination: Storage) -> list[Finding]:
        storage = _open_for_probe(destination)
        advice = advise_expiring_versions(storage, destination.prefix, config)
        findings = check_destination(
            storage,
            key_ids,
            clock,
            is_from_this_cluster,
            advice,
            is_write_only=destination.write_only,
        )
        is_healthy = all(finding.level is not Level.FAIL for finding in findings)
        if config.backup.continuous and is_healthy and not storage.name.startswith(LOCAL_PREFIX):
            changes = open_segment_storage(destination, INTERACTIVE_RETRY_POLICY)
            findings.append(
                check_segment_storage(changes, config.backup, is_write_only=destination.write_only)
            )
            if key_ids:
                findings += check_former_key(
                    storage, changes, is_from_this_cluster, key_ids, config.backup
                )
        return findings

    calls = {each.name: partial(diagnose_destination, each) for each in _list_locations(config)}
    findings: list[Finding] = []
    for name, result in call_in_parallel(calls).items():
        findings += result if isinstance(result, list) else [finding_from_error(name, result)]
    return findings


def _list_locations(config: Config) -> list[Storage]:
    """Return the node's own backup directory, if it exists, and the destinations."""
    local_dir = config.node.data_dir / "backups"
    local = Storage("local", LOCAL_PREFIX + config.node.name, path=local_dir)
    return [local, *config.backup.storage] if local_dir.is_dir() else [*config.backup.storage]


def _open_for_diagnosis(location: Storage) -> BackupStorage:
    storage = open_storage(location, INTERACTIVE_RETRY_POLICY)
    # A lost mount has no timeout of its own.
    return Watchdog().guard(storage) if location.type == "local" else storage


def _open_for_probe(location: Storage) -> BackupStorage:
    """Open a location for the probe, which goes into a subdirectory if a directory is empty.

    Its metadata would otherwise make an empty mount point look like a disk that is in use.
    """
    storage = _open_for_diagnosis(location)
    if location.type == "local" and not location.name.startswith(LOCAL_PREFIX):
        with suppress(StorageError):  # The checks report it.
            if not list_stored_archives(storage):
                return Watchdog().guard(open_segment_storage(location))
    return storage


def _diagnose_mount_points(backups: Backups, storages: Iterable[Storage]) -> Iterator[Finding]:
    for storage in storages:
        try:
            if storage.path is not None:
                check_mounted(backups, storage.name, storage.path)
        except StorageError as error:
            yield finding_from_error(storage.name, error)
        except NotApplied:
            return  # The hold has its own finding.


class DoctorNode(Protocol):
    """What `Doctor` needs from a running node."""

    @property
    def config(self) -> Config: ...
    @property
    def backups(self) -> Backups: ...
    @property
    def _planned(self) -> Planned: ...
    @property
    def alerts(self) -> Alerts: ...
    @property
    def _runtime(self) -> Replicator: ...
    @property
    def _keys(self) -> NodeKeys: ...
    @property
    def _file_reporter(self) -> UnreadableFileReporter: ...
    def status(self) -> Status: ...


@dataclass(frozen=True, slots=True)
class _NodeFacts:
    """What only a running node knows. `examine_backup_setup` describes the fields."""

    config: Config
    next_ms: int
    failing: Mapping[str, str]
    cluster_id: str | None
    members: Sequence[str]
    channels: Sequence[str] = ()
    file_warnings: Sequence[str] = ()
    holds: Sequence[BackupHold] = ()
    hook_failures: Sequence[tuple[str, str]] = ()


def _observe_node(node: DoctorNode) -> _NodeFacts:
    """Gather the facts for an examination, or raise if the node must not store probe objects."""
    refuse_in_rehearsal(node._runtime)
    raft = node._runtime.status()
    deliveries = node.alerts.deliveries
    node._file_reporter.examine()
    node.alerts._evaluate()
    status = node.status().to_json()
    return _NodeFacts(
        config=node.config,
        next_ms=node._planned.timetable().next_ms[0],
        failing={name: state.problem for name, state in deliveries.items() if state.problem},
        cluster_id=raft.cluster_id,
        members=[member.name for member in raft.members],
        channels=list(deliveries),
        file_warnings=node._file_reporter.list_warnings(),
        holds=list(iter_backup_holds(status)),
        hook_failures=list_hook_failures(status, node.backups.runs()),
    )


def _report_hold(hold: BackupHold) -> Finding:
    return Finding(
        Level.WARN if hold.is_routine else Level.FAIL, "schedule", hold.text, hold.advice
    )


class Doctor:
    """Backup health checks for a running node, and the record of backup key copies.

    All methods are thread-safe.
    """

    def __init__(
        self,
        node: DoctorNode,
        *,
        clock: Clock,
        observe_recovery: Callable[[], RecoveryContext] | None = None,
    ) -> None:
        self._node = node
        self._clock = clock
        self._observe_recovery = observe_recovery
        self._backups = node.backups
        self._list_key_ids = node._keys.list_wrapper_ids
        self._newest_ids = list_key_ids(node._keys.backup)[:1]

    def examine(self, *, actor: Actor) -> list[Finding]:
        """Check the keys, schedule, alert channels, disk space, destinations and newest snapshot.

        This stores and deletes a probe object at each destination, and blocks until all are
        checked. With `recover`, it also builds the latest state from the backups, to report whether
        an empty node would recover.
        """
        check_permission(actor, "write", "backup", "*")
        node = _observe_node(self._node)
        records = KEY_COPIES.read_all(self._backups).items()
        copied = {key_id: str(record["copied_at"]) for key_id, record in records}
        config = node.config
        findings = examine_backup_setup(
            config,
            self._clock,
            copied,
            self._list_key_ids(),
            node.next_ms,
            node.failing,
            node.cluster_id,
            node.channels,
            self._observe_recovery,
        )
        if node.holds and config.backup.enabled:  # The next run's time would be untrue.
            others = (each for each in findings if each.subject != "schedule")
            findings = [*map(_report_hold, node.holds), *others]
        findings += (Finding(Level.FAIL, "hooks", *failure) for failure in node.hook_failures)
        # A location that has failed would only keep the operator waiting for the same error.
        skipped = {finding.subject for finding in findings if finding.level is Level.FAIL}
        skipped.update(list_moved_destinations(self._backups, config.backup.storage))
        responding = (each for each in config.backup.storage if each.name not in skipped)
        unmounted = [*_diagnose_mount_points(self._backups, responding)]
        findings += unmounted
        skipped.update(finding.subject for finding in unmounted)
        working = (each for each in _list_locations(config) if each.name not in skipped)
        storages = map(_open_for_diagnosis, working)
        findings += diagnose_stored_copies(self._backups.archives(), storages)
        for destination in config.backup.storage:
            if destination.type == "local":
                storage = _open_for_diagnosis(destination)
                findings += check_visibility(self._backups, storage, config.node.name, node.members)
        return findings + [Finding(Level.WARN, "files", text, "") for text in node.file_warnings]

    def keys(self) -> list[BackupKeyJson]:
        """List the keys that can decrypt new backups, and who last confirmed a copy of each."""
        records = {
            key_id: KEY_COPIES[key_id].read(self._backups) for key_id in self._list_key_ids()
        }
        return [
            {
                "key_id": key_id,
                "copied_at": record.get("copied_at") if record else None,
                "by": record.get("by") if record else None,
            }
            for key_id, record in records.items()
        ]

    def confirm(self, key_id: str, *, actor: Actor) -> None:
        """Record that an operator holds a copy of a cluster key.

        This also ends the alert `backup_moved`, so the copy must name the current destinations. It
        blocks until the record is committed, and can fail like any other write.

        Raises:
            WrongKey: New backups do not use this key.
        """
        check_permission(actor, "write", "backup", "*")
        if key_id not in (*self._list_key_ids(), *self._newest_ids):
            needed = " or ".join(self._list_key_ids()) or "no key"
            raise WrongKey(
                f"new backups need key {needed}, but the copy is of key {key_id}",
                hint="find the right copy, or copy the key file from a node",
            )
        record: KeyCopy = {"copied_at": rfc3339(self._clock.time_ms()), "by": actor.name}
        KEY_COPIES[key_id].write(self._backups, record, actor)
        for url_id in self._backups._load_backup_records(FORMER_DESTINATIONS):
            FORMER_DESTINATIONS[url_id].change(
                self._backups, lambda former: former and replace(former, has_new_kit=True), actor
            )
