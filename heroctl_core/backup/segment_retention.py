"""Which pieces of continuous backup are needed no more at one destination, and their deletion.

A restore to any moment begins with the last snapshot before it. So all pieces stay that follow the
base, which is the newest verified snapshot from before the time in which any moment can be restored
(retention.py chooses it), however old they are.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

from ..base.clock import rfc3339
from ..catalogue.backup_records import RetentionHold
from .names import names_up_to, parse_name, parse_piece_name, without_version
from .storage.base import Listed, Storage

AT_ONCE: Final = 8
TURN_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class PiecePlan:
    """`deletes` are names, the oldest first; there may be tens of thousands, so one `reason` is
    given for all. `base` is the snapshot that has what is in them."""

    deletes: tuple[str, ...]
    reason: str
    base: str | None = None

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return {"delete": len(self.deletes), "reason": self.reason, "base": self.base}


def plan_pieces(
    listed: Iterable[Listed],
    base: str,
    since_ms: int,
    cluster_id: str,
    hold: RetentionHold | None = None,
) -> PiecePlan:
    """Which pieces go, or versions of them: those that `base` has, an archive's name. `listed` is
    in the order of names, and read only as far as needed.

    What was stored after `since_ms` stays in any case: a cluster that went back sends old ones.
    So do the segments that `hold` covers.
    """
    says_base = parse_name(base)
    assert says_base is not None, base
    first, last = names_up_to(cluster_id), names_up_to(cluster_id, says_base.revision)
    names = tuple(
        each.name
        for each in takewhile(lambda each: each.name < last, listed)
        if each.name > first
        and each.modified_ms <= since_ms
        and (says := parse_piece_name(without_version(each.name))) is not None
        and says.generation <= says_base.generation
        and not (hold and hold.covers(says.generation, says.revision))
    )
    has = "has them" if names else "has none of them"
    return PiecePlan(names, f"the backup of {rfc3339(says_base.created_ms)} {has}", base)


def delete_some(storage: Storage, names: deque[str], seconds: float = TURN_S) -> int:
    """Deletes pieces: thousands a day, so several at a time, and for some seconds only. Whoever
    called goes on with the rest later; a new snapshot is not kept waiting.

    How many of `names` are gone after that time; these are taken out of it, the first ones
    first. StorageError, with what is left still in there."""
    until_s = time.monotonic() + seconds
    gone: list[str] = []
    errors: list[Exception] = []

    def work() -> None:
        while not errors and time.monotonic() < until_s:
            try:
                name = names.popleft()
            except IndexError:
                return
            try:
                storage.delete(name)
            except Exception as error:  # noqa: BLE001 – raised below, for the caller
                names.appendleft(name)
                errors.append(error)
            else:
                gone.append(name)

    threads = [threading.Thread(target=work, name="prune", daemon=True) for _ in range(AT_ONCE)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return len(gone)
