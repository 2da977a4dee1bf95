"""The request that names which stored state to recover."""

from __future__ import annotations

from dataclasses import dataclass, field
from types import NoneType
from typing import Final

from ...errors import UsageError

_REQUEST_TYPES: Final = (
    (("at_ms", "before"), (int, NoneType), "an integer or None"),
    (("timeline", "destination"), (str, NoneType), "a string or None"),
    (("cluster_id",), (str,), "a string"),
    (("snapshot_only", "prefer_running", "allow_older"), (bool,), "a boolean"),
)


@dataclass(frozen=True, slots=True)
class RecoveryRequest:
    """The state to recover. Without `at_ms` and `before`, it is the latest stored one.

    Attributes:
        at_ms: Include the changes up to this audit log time, in milliseconds since 1970.
        before: Include the changes below this revision.
        timeline: Use only this timeline: its id, a prefix of the id, or a snapshot name.
        cluster_id: Use only the cluster whose id starts with this.
        destination: Read only from this destination.
        snapshot_only: Return a snapshot as it was saved, without replaying changes.
        prefer_running: Let a running cluster's lineage decide between timelines. Turn it off to
            restore the latest state into that cluster, or a new, empty one would select itself.
        allow_older: Accept an older state if backups that could give a better one cannot be read.
    """

    at_ms: int | None = None
    before: int | None = None
    timeline: str | None = None
    cluster_id: str = ""
    destination: str | None = None
    snapshot_only: bool = False
    prefer_running: bool = True
    allow_older: bool = False
    # Whether the archive is only for a restore, whose load verifies every row.
    _is_loaded_next: bool = field(default=False, compare=False, repr=False, kw_only=True)
    # Whether to read only the recent generations, because a final sign names the state.
    _recent_only: bool = field(default=False, compare=False, repr=False, kw_only=True)

    def __post_init__(self) -> None:
        for names, types, expected in _REQUEST_TYPES:
            for name in names:
                value = getattr(self, name)
                if not isinstance(value, types) or (type(value) is bool and bool not in types):
                    raise UsageError(f"{name} has the wrong type: it must be {expected}")
        if self.at_ms is not None and self.before is not None:
            raise UsageError("at_ms and before cannot be used together", hint="give one of them")
        if self.timeline == "":
            raise UsageError("the timeline id is empty", hint="give its id or a snapshot name")
