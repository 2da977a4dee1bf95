"""Examines all that the backups of this machine's node depend on: keys, destinations, disk, plan.

Works from the configuration, so also where no node runs; a running one knows besides whether
somebody has shown a copy of its key.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ..backup.destination_doctor import (
    Finding,
    Level,
    check_changes,
    check_destination,
    check_former_key,
    check_keys,
    check_schedule,
    check_space,
    ok,
    refused,
)
from ..backup.names import NamedArchive
from ..backup.shared_directory import check_visibility
from ..backup.storage.factory import open_changes, open_storage
from ..backup.storage.s3_errors import Patience
from ..base.clock import Clock, SystemClock, rfc3339
from ..base.deprecation import warn_renamed
from ..catalogue.access_control.authorization import Actor, check_right
from ..catalogue.backup_records import LOCAL
from ..catalogue.backups import KEYS, Backups
from ..config.model import Backup, Config, Storage
from ..config.s3_providers import lifecycle_rule
from ..crypto.keys import load_key_file
from ..crypto.recipients import Recipient
from ..errors import HeroctlError, WrongKey

_PATIENCE = Patience(silence_s=10.0, waits_s=())  # an operator waits for the answer


def examine(
    config: Config,
    clock: Clock | None = None,
    copied: Mapping[str, str] | None = None,
    used: Sequence[str] | None = None,
    next_ms: int | None = None,
    failing: Mapping[str, str] | None = None,
    cluster_id: str | None = None,
) -> list[Finding]:
    """Everything that was found. Of a running node: `copied` are the ids of keys with the time when
    a copy was shown, `used` those of the keys that it read at its start, `next_ms` is when its next
    backup begins, `failing` are the channels that took no message, and why, `cluster_id` is that of
    its cluster."""
    clock, backup, node = clock or SystemClock(), config.backup, config.node
    own, found = _own_keys(backup)
    elsewhere = [Recipient.parse(text).key_id for text in backup.encryption_recipients]
    if used is not None and own and own[0] not in used:
        text = f"{backup.encryption_key_file[0]} has key {own[0]}, the node runs with another one"
        action = "put the old file back, or restart the node if it shall use this one"
        found.append(Finding(Level.WARN, "key", text, action))
    if own or not found:
        found += check_keys(own, [key_id for key_id in elsewhere if key_id not in own], copied)
    found += check_schedule(backup, node.name, clock.time_ms(), next_ms)
    if backup.enabled:
        found.append(_check_channels(config, failing or {}))
    if node.data_dir.is_dir():
        found.append(check_space(node.data_dir, backup))
    return found + _check_destinations(config, [*own, *elsewhere], clock, cluster_id)


def _check_channels(config: Config, failing: Mapping[str, str]) -> Finding:
    """Whether anybody hears of a backup that fails."""
    if failing:
        told = "; ".join(f"{name} took nothing: {why}" for name, why in failing.items())
        return Finding(Level.WARN, "alerts", told, "correct it, then heroctl alert test")
    if config.alerts:
        return ok("alerts", f"{', '.join(c.name for c in config.alerts)} will tell of failures")
    action = (
        "write a channel into server.yaml, and try it with heroctl alert test; for example "
        "alerts: [{type: slack, name: chat, url_file: /etc/heroctl/chat.url}]"
    )
    return Finding(Level.WARN, "alerts", "nobody is told when backups fail", action)


def _own_keys(backup: Backup) -> tuple[list[str], list[Finding]]:
    """The ids of the key files, and what is wrong with the others."""
    key_ids, found = [], []
    for path in backup.encryption_key_file:
        try:
            key_ids.append(load_key_file(path).key_id)
        except HeroctlError as error:
            found.append(refused("key", error))
    return key_ids, found


def _check_destinations(
    config: Config, key_ids: Sequence[str], clock: Clock, cluster_id: str | None
) -> list[Finding]:
    """Every destination at a time, the node's own folder too once there is one."""

    def is_ours(archive: NamedArchive) -> bool:
        if cluster_id is None:
            return archive.cluster == config.cluster.name
        return archive.cluster_id == cluster_id[:12]

    def examined(place: Storage) -> list[Finding]:
        rule = lifecycle_rule(place.prefix, config.backup.retention_days)
        advice = f"they take room until a lifecycle rule ends them, as this one: {rule}"
        try:
            storage = open_storage(place, _PATIENCE)
            found = check_destination(storage, key_ids, clock, is_ours, advice)
            is_well = all(finding.level is not Level.FAIL for finding in found)
            if config.backup.continuous and is_well and not place.name.startswith(LOCAL):
                changes = open_changes(place, _PATIENCE)
                found.append(check_changes(changes, config.backup))
                if key_ids:
                    found += check_former_key(storage, changes, is_ours, key_ids, config.backup)
            return found
        except HeroctlError as error:
            return [refused(place.name, error)]

    folder, places = config.node.data_dir / "backups", list(config.backup.storage)
    if folder.is_dir():
        places.insert(0, Storage("local", LOCAL + config.node.name, path=folder))
    with ThreadPoolExecutor(len(places) or 1) as threads:
        return [finding for findings in threads.map(examined, places) for finding in findings]


class Doctor:
    """The same for a running node, and what it was told of its key. Any thread."""

    def __init__(
        self,
        config: Callable[[], Config],
        backups: Backups,
        key_ids: Sequence[str],
        clock: Clock,
        next_ms: Callable[[], int],
        failing: Callable[[], Mapping[str, str]] = dict,
        cluster_id: Callable[[], str | None] = lambda: None,
        members: Callable[[], Sequence[str]] = tuple,
        check_may_write: Callable[[], None] = lambda: None,
    ) -> None:
        """`key_ids`: of which one opens a new backup; `next_ms`: when the next one begins;
        `failing`: channels that took no message, and why; `cluster_id`: that of its cluster;
        `members`: the names of the cluster's nodes; `check_may_write` raises if this cluster must
        not store the probe objects."""
        self._check_may_write = check_may_write
        self._members = members
        self._config = config
        self._backups = backups
        self._key_ids = key_ids
        self._clock = clock
        self._next_ms = next_ms
        self._failing = failing
        self._cluster_id = cluster_id

    def examine(self, *, actor: Actor) -> list[Finding]:
        """Stores and deletes an object at each destination."""
        check_right(actor, "write", "backup", "*")
        self._check_may_write()
        kept = self._backups.records(KEYS).items()
        copied = {name.removeprefix(KEYS): str(record["copied_at"]) for name, record in kept}
        next_ms, failing = self._next_ms(), self._failing()
        used, cluster_id = self._key_ids, self._cluster_id()
        config = self._config()
        found = examine(config, self._clock, copied, used, next_ms, failing, cluster_id)
        for place in config.backup.storage:
            if place.type == "local":
                storage = open_storage(place)
                found += check_visibility(self._backups, storage, config.node.name, self._members())
        return found

    def look(self, *, actor: Actor) -> list[Finding]:
        """Call `examine`. This name is deprecated."""
        warn_renamed("doctor.look()", "doctor.examine()")
        return self.examine(actor=actor)

    def keys(self) -> list[dict[str, Any]]:
        """The keys that open new backups, and who last showed a copy of each, and when."""
        found = {key_id: self._backups.record(KEYS + key_id) or {} for key_id in self._key_ids}
        return [
            {"key_id": key_id, "copied_at": kept.get("copied_at"), "by": kept.get("by")}
            for key_id, kept in found.items()
        ]

    def confirm(self, key_id: str, *, actor: Actor) -> None:
        """Notes that somebody has a copy of the key; WrongKey when no new backup needs that one.
        Fails as calls that write."""
        check_right(actor, "write", "backup", "*")
        if key_id not in self._key_ids:
            needed = " or ".join(self._key_ids) or "no key"
            raise WrongKey(
                f"new backups need key {needed}, the copy is of key {key_id}",
                hint="look for another copy, or make one of the key file that nodes have",
            )
        record = {"copied_at": rfc3339(self._clock.time_ms()), "by": actor.name}
        self._backups.change(KEYS + key_id, lambda _: record, actor)
