"""The three meanings of a "good" copy, as distinct types that mypy checks. No I/O.

- Recorded (`Archive`): how the upload ended. The copy stays `ok` after it was found damaged.
- Judged (`JudgedArchive`, made in backup/health/safety.py): recorded, and no finding of a
  verification or a restore test speaks against it. Actions, such as a deletion, rely on this. Where
  another copy would fail a test in the same way, `judge_stored_bytes` leaves the tests out.
- Confirmed (`ConfirmedArchive`, made in backup/health/protection.py): judged, and the last check
  could read its location. Only reports rely on this, because an outage must change no backup.
"""

from __future__ import annotations

from typing import NewType

from .backup_records import Archive, CopyState

JudgedArchive = NewType("JudgedArchive", Archive)
ConfirmedArchive = NewType("ConfirmedArchive", Archive)


def find_good_locations(archive: JudgedArchive) -> set[str]:
    """Return the locations whose copy an action may rely on."""
    return {location for location, copy in archive.copies.items() if copy.state is CopyState.OK}
