"""Remember how many members a cluster had before a restore, which leaves it with one.

Members that bring it back to that size are expected, and raise no `member_joined` alert. Only their
number is compared, because a machine that replaces a lost one may have any name and address.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ...config.shared import open_shared_config
from ...errors import ArchiveError, ConfigError
from ...services.backup_records.declarations import FORMER_SIZE
from ...services.backup_records.record_types import FormerSize
from ...state.extensions import SHARED_CONFIG
from ...state.shared_config import SHARED_CONFIG_KEY

if TYPE_CHECKING:
    from ...crypto.keys import BackupKey
    from ...state.view import View
    from .plan import RestorePlan


def find_former_size(
    plan: RestorePlan, replaced: View | None, restored: View, keys: Sequence[BackupKey]
) -> FormerSize:
    """Return the size that the data directory knows, or else the one in the archive."""
    if replaced is not None and (earlier := FORMER_SIZE.read_state(replaced)) is not None:
        members = earlier.members  # Some have yet to rejoin.
    elif replaced is not None:
        members = len(plan.present.members.members)
    else:
        members = _count_archived_members(plan, restored, keys)
    return FormerSize(members, plan.time_ms)


def _count_archived_members(
    plan: RestorePlan, restored: View, keys: Sequence[BackupKey]
) -> int | None:
    """Count the members in the archive's shared configuration, if it has a readable one."""
    row = restored.get(SHARED_CONFIG, SHARED_CONFIG_KEY)
    header = plan.archive.header
    if row is None:
        return None
    try:
        return len(open_shared_config(row, keys, (header.cluster_id, header.cluster_name)).members)
    except (ArchiveError, ConfigError):
        return None
