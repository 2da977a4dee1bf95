"""Which archives a restore may take when nobody names one: those of a cluster, wherever copies are.

For machines that have nothing but server.yaml: no records, no cluster, only what is stored.

Newest goes by generation and revision, not by time, and whose archives count by the name of the
cluster: a new machine knows nothing else. Where two clusters had the name, an operator says which.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ..clock import rfc3339
from ..errors import ObjectMissing, StorageError, UsageError
from .destination_contents import archive_at, archives_at
from .names import NamedArchive, parse_name
from .storage.base import Storage

_FORMER_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Place:
    """One copy of one archive."""

    storage: Storage
    name: str
    says: NamedArchive


def newest_first(
    storages: Sequence[Storage],
    cluster: str,
    *,
    cluster_id: str = "",
    until_ms: int | None = None,
    before: int | None = None,
    warn: Callable[[StorageError], None],
) -> list[Place]:
    """Every copy of the cluster's archives, the newest state first; of one archive in the order of
    `storages`. `warn` hears of each destination that cannot be asked.

    `cluster_id` may be its first characters. `until_ms` is for their time and `before` above their
    revision. UsageError when two clusters have the name, ObjectMissing when there is nothing, and
    the StorageError when who did not answer may have it.
    """
    places, refused = [], []
    for storage in storages:
        try:
            found = archives_at(storage)
        except StorageError as error:
            refused.append(error)
            continue
        places += [Place(storage, name, says) for name in found if (says := parse_name(name))]
    ours = [p for p in places if is_of(p.says, cluster, cluster_id, until_ms, before)]
    if refused and not ours:  # it may well be there
        raise refused[0]
    for refusal in refused:
        warn(refusal)
    _refuse_two(cluster, {place.says.cluster_id for place in ours})
    if not ours:
        raise _missing(cluster, storages, [place.says for place in places], until_ms, before)
    # Not by time: the clock of a node may have been wrong. A restore begins a new generation.
    return sorted(ours, key=lambda place: _state(place.says), reverse=True)


def former_versions(
    storages: Sequence[Storage], is_wanted: Callable[[NamedArchive], bool]
) -> list[Place]:
    """Versions of archives that were deleted or replaced and say that they are whole, the newest
    state first; the first ones only. Destinations that do not tell have none."""
    places = []
    for storage in storages:
        with suppress(StorageError):
            named = [(listed, parse_name(listed.name)) for listed in storage.former()]
            wanted = [(says, listed) for listed, says in named if says and is_wanted(says)]
            wanted.sort(key=lambda each: (_state(each[0]), each[1].modified_ms), reverse=True)
            for says, listed in wanted[:_FORMER_MAX]:
                if archive_at(storage, listed.name) is not None:
                    places.append(Place(storage, listed.name, says))
    return sorted(places, key=lambda place: _state(place.says), reverse=True)


def made_later(places: Sequence[Place]) -> Place | None:
    """The last archive by its time, when that is not the one with the newest state, which is the
    first: a clock was wrong, or people let the cluster go back and kept the older state."""
    last = max(places, key=lambda place: place.says.created_ms)
    return last if last.says.state < places[0].says.state else None


def _missing(
    cluster: str,
    storages: Sequence[Storage],
    there: Sequence[NamedArchive],
    until_ms: int | None,
    before: int | None,
) -> ObjectMissing:
    """The error that there is nothing; `there` are the archives of any cluster and time."""
    hint = "look at all of them: heroctl snapshot list"
    if not there:
        hint = "nor of any other: are bucket, prefix and path of backup.storage right?"
    ours = [says for says in there if says.cluster == cluster]
    oldest_ms = min((says.created_ms for says in ours), default=None)
    if oldest_ms is not None and until_ms is not None and until_ms < oldest_ms:
        hint = f"the oldest is of {rfc3339(oldest_ms)}, and --at says {rfc3339(until_ms)}"
    elif ours and before is not None:
        oldest = min(says.revision for says in ours)
        hint = f"the oldest is of revision {oldest}, and --before says {before}"
    elif there and not ours:  # a new machine, whose server.yaml was written anew
        names = ", ".join(sorted({says.cluster for says in there}))
        hint = f"there are archives of {names}: is cluster.name in server.yaml right?"
    where = ", ".join(storage.name for storage in storages)
    return ObjectMissing(f"there is no such archive of cluster {cluster} at {where}", hint=hint)


def is_of(
    says: NamedArchive,
    cluster: str,
    cluster_id: str,
    until_ms: int | None,
    before: int | None = None,
) -> bool:
    """Whether an archive is one of the cluster's until then."""
    if until_ms is not None and says.created_ms > until_ms:
        return False
    if before is not None and says.revision >= before:
        return False
    # A name has the first characters of the id, and so may the caller.
    length = min(len(cluster_id), len(says.cluster_id))
    return says.cluster == cluster and says.cluster_id[:length] == cluster_id[:length]


def _state(says: NamedArchive) -> tuple[tuple[int, int], int]:
    return says.state, says.created_ms


def _refuse_two(cluster: str, cluster_ids: Iterable[str]) -> None:
    ids = sorted(cluster_ids)
    if len(ids) > 1:
        raise UsageError(
            f"there are archives of {len(ids)} clusters called {cluster}: {', '.join(ids)}",
            hint="heroctl snapshot list shows those of each while no node runs; say which one is "
            "yours: --confirm-cluster ID",
        )
