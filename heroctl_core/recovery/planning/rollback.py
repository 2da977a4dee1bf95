"""Read the newest state for a recovery to an earlier point, and choose whose settings apply."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from ...config.shared import SharedConfig
from ...crypto.keys import BackupKey
from ...errors import ArchiveError, ConfigError, HeroctlError
from ...snapshot.archive import open_archive, outline
from ...values.timeline_ids import shorten_id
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
    cluster_id = shorten_id(outline(earlier.path).manifest.header.cluster_id)
    for timeline in (None, earlier.timeline):  # Rival timelines leave only the second choice.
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
