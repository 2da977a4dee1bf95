"""Read the newest state for a restore of an earlier one, and choose whose settings apply."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from ...config.model import Config
from ...config.shared import SharedConfig
from ...crypto.keys import BackupKey
from ...errors import ArchiveError, ConfigError, HeroctlError
from ...snapshot.archive import open_archive, outline
from ...snapshot.manifest import ManifestHeader
from ...state.view import View
from ...values.timeline_ids import list_ancestry, shorten_id
from ..facts import StoredEnds
from ..shared_config import read_archived_shared_config
from ..source.repository import BackupRepository, RecoveredState
from ..source.request import RecoveryRequest
from .content import ArchiveContent, drop_sections, read_content
from .restored_settings import OUTDATED_SETTINGS, describe_changed_settings


@dataclass(frozen=True, slots=True)
class NewestState:
    """What a recovery to an earlier point needs from the newest readable state.

    Attributes:
        credentials: Its access control rows and its keyring.
        shared: Its shared configuration, if it has a readable one.
        stored_ends: Where the timelines end, also at destinations that only this state names.
        is_complete: Whether no later backup was unreadable.
    """

    credentials: ArchiveContent
    shared: SharedConfig | None
    stored_ends: StoredEnds | None
    is_complete: bool


def read_newest_state(
    repository: BackupRepository, earlier: RecoveredState, keys: Sequence[BackupKey]
) -> NewestState | None:
    """Return the newest readable state of the cluster of `earlier`, or None if that fails."""
    header = outline(earlier.path).manifest.header
    # Rival timelines leave only the second choice.
    return _read_end(repository, header, keys, (None, earlier.timeline))


def read_later_tokens(
    config: Config,
    destinations: Collection[str],
    earlier: ManifestHeader,
    keys: Sequence[BackupKey],
    *,
    same_timeline: bool,
) -> View | None:
    """Return the access control rows of the newest state at `destinations`, if it is readable."""
    # This avoids a second wait for those that could not be listed. A joint listing has no names.
    if storage := tuple(each for each in config.backup.storage if each.name in destinations):
        config = replace(config, backup=replace(config.backup, storage=storage))
    own = list_ancestry(earlier.cluster_id, earlier.lineage)[-1:]
    repository = BackupRepository.open(config, keys=keys)
    newest = _read_end(repository, earlier, keys, own if same_timeline else (None, *own))
    return None if newest is None else newest.credentials.view


def _read_end(
    repository: BackupRepository,
    earlier: ManifestHeader,
    keys: Sequence[BackupKey],
    timelines: Sequence[str | None],
) -> NewestState | None:
    """Return the end of the first of `timelines` that is readable and not before `earlier`."""
    cluster_id = shorten_id(earlier.cluster_id)
    for timeline in timelines:
        request = RecoveryRequest(timeline=timeline, cluster_id=cluster_id, allow_older=True)
        with suppress(HeroctlError), repository.recover(request) as state:
            if state.revision >= earlier.revision:
                return _load_newest_state(state, keys, is_complete=timeline is None)
    return None


def _load_newest_state(
    state: RecoveredState, keys: Sequence[BackupKey], *, is_complete: bool
) -> NewestState:
    with open_archive(state.path, keys) as archive:
        content = read_content(archive, keys)
        try:
            shared = read_archived_shared_config(archive, keys)
        except (ArchiveError, ConfigError):
            shared = None
            is_complete = False
    credentials = drop_sections(content, content.view.tables.keys() - {"acl"})
    is_complete &= not state.possible_loss
    return NewestState(credentials, shared, state.stored_ends, is_complete)


@dataclass(frozen=True, slots=True)
class Rollback:
    """A recovery to an earlier point. `newest` is None if no later state can be read."""

    newest: NewestState | None
    takes_earlier_settings: bool

    def choose_settings(
        self, earlier: SharedConfig | None
    ) -> tuple[SharedConfig | None, list[str]]:
        """Return the shared configuration of the recovered cluster, and the plan's warnings.

        The newest one is the default, because the alert URLs and bucket credentials of the earlier
        point may have been replaced since.
        """
        warnings = []
        if self.newest is None or not self.newest.is_complete:
            warnings.append(f"not all later backups can be read, so {OUTDATED_SETTINGS}")
        if self.newest is None or self.newest.shared is None:
            return earlier, warnings
        newer = self.newest.shared
        changes = describe_changed_settings(earlier or SharedConfig(), newer)
        warnings += (f"after the recovered point, {change}" for change in changes)
        if self.takes_earlier_settings:
            chosen = earlier
            outcome = "--earlier-settings undoes these configuration changes"
        else:
            chosen = newer
            outcome = (
                "the cluster keeps the newest backup and alert configuration; if an intruder may "
                "have changed it, recover with --earlier-settings before you start the node"
            )
        if changes:
            warnings.append(outcome)
        return chosen, warnings
