"""Repeat the restores of a random history while parts of the destinations cannot be read."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import patch

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.storage.base import PARALLEL_READS
from heroctl_core.config.model import Backup, Cluster, Config, Storage
from heroctl_core.errors import HeroctlError
from heroctl_core.recovery.source import discovery
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest

from .backup_history import BackupHistory
from .backup_writer import CLUSTER, TrueState
from .invariants import Violation
from .outages import Outage

_HUNG_REQUESTS_MAX: Final = PARALLEL_READS


@dataclass(frozen=True, slots=True)
class Delivery:
    """The state that a restore would install, and whether it admits that writes may be lost."""

    state: tuple[str, int]  # The timeline and the revision.
    admits_loss: bool


def restore(repository: BackupRepository, request: RecoveryRequest) -> Delivery | HeroctlError:
    """Return what a restore would install, or its refusal."""
    try:
        with repository.recover(request) as result:
            return Delivery((result.timeline, result.revision), bool(result.possible_loss))
    except HeroctlError as error:
        return error


def _is_latest(request: RecoveryRequest) -> bool:
    return request.at_ms is None and request.before is None


class OutageChecks:
    """Compares restores during an outage with the truth, and with restores without one."""

    def __init__(self, history: BackupHistory, random: Random) -> None:
        self._history = history
        self._random = random
        self._locations = [bucket.location for bucket in history.site.buckets]

    def check(
        self, request: RecoveryRequest, wanted: Sequence[TrueState], usual: tuple[str, int] | None
    ) -> None:
        """Check one request. `usual` is the state that it gives while everything is readable."""
        random = self._random
        site = self._history.site
        outage = Outage()
        names = [each.name for each in site.objects if each.copies and not each.is_hidden]
        for _ in range(random.randint(1, 2) if names else 0):
            outage.add_random_problem(random, [each.name for each in self._locations], names)
        if request.at_ms is not None and self._history.has_wrong_clocks:
            outage.objects.clear()  # Only its name dates an unreadable object.
        if "other cluster" in self._history.doubts and not _is_latest(request):
            outage = Outage()  # Nothing blocks an exact target, which either cluster may have.
        if "reverted disk" in self._history.doubts:
            outage.objects.clear()  # Only their manifests reveal the two histories.
        request = replace(request, allow_older=random.random() < 0.25)
        locations = [outage.apply(location) for location in self._locations]
        is_recover = random.random() < 0.3
        result = restore(self._open(locations), request) if not is_recover else None
        result = result or self._recover(random.sample(locations, 2), request)
        context = (
            f"at_ms={request.at_ms} before={request.before} allow_older={request.allow_older} "
            f"recover={is_recover} with {outage} after {', '.join(self._history.log)}: {result}"
        )
        if max(outage.hung.values(), default=0) > _HUNG_REQUESTS_MAX:
            raise Violation(f"repeated wait: {context}")
        right = {(state.timeline, state.view.revision) for state in wanted} | {usual}
        if isinstance(result, HeroctlError):
            if usual is not None and self._must_proceed(request, outage, usual):
                raise Violation(f"needless refusal: {context}")
            is_named = any(name in result.message for _, name in outage.objects)
            has_one_timeline = len({each.states[0].timeline for each in site.objects}) == 1
            is_only_cause = has_one_timeline and not (outage.kinds or self._history.doubts)
            if usual is not None and is_only_cause and not is_named:
                raise Violation(f"unnamed object: {context}")
            self._history.events["refusals in an outage"] += 1
        elif result.state in right:
            self._history.events["right states in an outage"] += 1
        elif result.admits_loss and request.allow_older:
            self._history.events["accepted losses"] += 1
        elif result.admits_loss and usual is None and self._is_earlier_state(request, result):
            # The unreadable object has no better state. It would only prove that writes are lost.
            self._history.events["earlier states"] += 1
        else:
            raise Violation(f"wrong state: {context}")

    def _is_earlier_state(self, request: RecoveryRequest, result: Delivery) -> bool:
        """Return whether production had the delivered state before the requested time."""
        return any(
            (state.timeline, state.view.revision) == result.state
            and state.view.time_ms <= (request.at_ms or 0)
            for state in self._history.truth
        )

    def _must_proceed(
        self, request: RecoveryRequest, outage: Outage, usual: tuple[str, int]
    ) -> bool:
        """Return whether one destination is unreachable, and the other has enough by itself."""
        if outage.objects or len(outage.kinds) != 1 or request.at_ms is not None:
            return False
        if _is_latest(request) and not request.allow_older:
            return False
        if "changes unlisted" in outage.kinds.values():
            return False  # Its snapshots can still show that the other one is not enough.
        [other] = [each for each in self._locations if each.name not in outage.kinds]
        alone = restore(self._open([other]), replace(request, allow_older=False))
        return isinstance(alone, Delivery) and (request.before is None or alone.state == usual)

    def _open(self, locations: Sequence[Location]) -> BackupRepository:
        site = self._history.site
        return BackupRepository(
            locations, CLUSTER, site.keys, is_continuous=True, spool_dir=site.directory
        )

    def _recover(
        self, locations: Sequence[Location], request: RecoveryRequest
    ) -> Delivery | HeroctlError:
        """Restore as `heroctl recover` does, from the first destination and a recovery kit."""
        by_name = {location.name: location for location in locations}
        given, other = (Storage("local", name, path=Path("/", name)) for name in by_name)
        config = Config(cluster=Cluster(name=CLUSTER), backup=Backup(storage=(given,)))
        with patch.multiple(
            discovery,
            open_locations=lambda _: [by_name[given.name]],
            open_location=lambda storage: by_name[storage.name],
        ):
            keys = self._history.site.keys
            return restore(discovery.DiscoveringRepository(config, keys, [given, other]), request)
