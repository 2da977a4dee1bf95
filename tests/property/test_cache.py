"""A local cache always equals the cluster's state at one revision, wherever streams break."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.cache.contents import CacheContents

NAMES = st.sampled_from("abcd")
CHANGES = st.dictionaries(NAMES, st.one_of(st.none(), st.integers(0, 9)), max_size=3)
ROUNDS = st.tuples(
    st.lists(CHANGES, max_size=3),  # Writes; None deletes the row.
    st.one_of(
        st.none(),
        st.just("forgot"),  # The node has lost its change history.
        st.dictionaries(NAMES, st.integers(10, 19)),  # A restore installs these rows.
    ),
    st.integers(0, 12),  # The number of events read before the stream breaks.
)
Rows = dict[str, int]
ApplyEvent = Callable[[CacheContents[int]], None]


class Cluster:
    """A model of the cluster's history and watch stream; see docs/reference/http.md."""

    def __init__(self) -> None:
        self.epoch = 1
        self.revision = 0
        self.rows: dict[tuple[int, int], Rows] = {(1, 0): {}}  # By epoch and revision.
        self.changes: dict[int, dict[str, int | None]] = {}  # By revision.

    def write(self, changes: dict[str, int | None]) -> None:
        rows = {**self.rows[self.epoch, self.revision], **changes}
        self.revision += 1
        self.changes[self.revision] = changes
        self.rows[self.epoch, self.revision] = {k: v for k, v in rows.items() if v is not None}

    def restore(self, rows: Rows) -> None:
        self.epoch += 1
        self.rows[self.epoch, self.revision] = rows

    def stream(self, cursor: str | None, *, forgot: bool) -> Iterator[ApplyEvent]:
        """Yield the events after `cursor`, or a full reload, with frequent bookmarks."""
        epoch, after = (0, 0) if cursor is None else map(int, cursor.split("."))
        if epoch != self.epoch or (forgot and after < self.revision):
            yield lambda contents: contents.begin_reload()
            for name, value in self.rows[self.epoch, self.revision].items():
                yield _put("", self.revision, name, value)
            after = self.revision
        yield self._bookmark(after)
        for revision in range(after + 1, self.revision + 1):
            changes = self.changes[revision]
            for number, (name, value) in enumerate(changes.items(), 1):
                seen = revision if number == len(changes) else revision - 1
                yield _put(f"{self.epoch}.{seen}", revision, name, value)
                yield self._bookmark(seen)

    def _bookmark(self, revision: int) -> ApplyEvent:
        cursor = f"{self.epoch}.{revision}"
        return lambda contents: contents.advance_to(cursor, 0.0)


def _put(cursor: str, revision: int, name: str, value: int | None) -> ApplyEvent:
    return lambda contents: contents.apply_change(cursor, revision, name, value)


@given(st.lists(ROUNDS, max_size=8))
def test_cache_always_matches_revision_of_its_cursor(
    rounds: list[tuple[list[dict[str, int | None]], Rows | str | None, int]],
) -> None:
    """Each event is also atomic for concurrent readers."""
    cluster = Cluster()
    contents = CacheContents[int]()
    for writes, happens, count in [*rounds, ([], None, 1000)]:
        for changes in writes:
            cluster.write(changes)
        if isinstance(happens, dict):
            cluster.restore(happens)
        contents.begin_stream()
        stream = cluster.stream(contents.cursor, forgot=happens == "forgot")
        for output in islice(stream, count):
            read = contents.rows
            before = contents.rows.copy()
            output(contents)
            assert len(read.items() ^ before.items()) <= 2  # one row: its old and its new value
            if contents.cursor is not None:
                epoch, revision = map(int, contents.cursor.split("."))
                assert contents.rows == cluster.rows[epoch, revision]
    assert contents.rows == cluster.rows[cluster.epoch, cluster.revision]
