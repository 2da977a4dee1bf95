"""What a local copy shows is what the cluster had at one revision, wherever its streams break."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.cache.contents import CacheContents

NAMES = st.sampled_from("abcd")
CHANGES = st.dictionaries(NAMES, st.one_of(st.none(), st.integers(0, 9)), max_size=3)
ROUNDS = st.tuples(
    st.lists(CHANGES, max_size=3),  # writes; None: the row is deleted
    st.one_of(
        st.none(),
        st.just("forgot"),  # the node that is asked does not know what changed until now
        st.dictionaries(NAMES, st.integers(10, 19)),  # a restore puts these rows there
    ),
    st.integers(0, 12),  # so many events of a stream are read before it breaks
)
Rows = dict[str, int]
Told = Callable[[CacheContents[int]], None]


class Cluster:
    """What was written, and the stream that a node makes of it; see docs/reference/http.md."""

    def __init__(self) -> None:
        self.epoch, self.revision = 1, 0
        self.rows: dict[tuple[int, int], Rows] = {(1, 0): {}}  # at each moment
        self.changes: dict[int, dict[str, int | None]] = {}  # of each revision

    def write(self, changes: dict[str, int | None]) -> None:
        rows = {**self.rows[self.epoch, self.revision], **changes}
        self.revision += 1
        self.changes[self.revision] = changes
        self.rows[self.epoch, self.revision] = {k: v for k, v in rows.items() if v is not None}

    def restore(self, rows: Rows) -> None:
        self.epoch += 1
        self.rows[self.epoch, self.revision] = rows

    def stream(self, cursor: str | None, *, forgot: bool) -> Iterator[Told]:
        """Behind the cursor, if the node knows all that came since; with many bookmarks."""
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

    def _bookmark(self, revision: int) -> Told:
        cursor = f"{self.epoch}.{revision}"
        return lambda contents: contents.advance_to(cursor, 0.0)


def _put(cursor: str, revision: int, name: str, value: int | None) -> Told:
    return lambda contents: contents.apply_change(cursor, revision, name, value)


@given(st.lists(ROUNDS, max_size=8))
def test_a_copy_is_never_in_between(
    rounds: list[tuple[list[dict[str, int | None]], Rows | str | None, int]],
) -> None:
    """After each event of any stream, it is all of one revision: that of its cursor. It came there
    in one step, for who reads at any moment."""
    cluster, contents = Cluster(), CacheContents[int]()
    for writes, happens, count in [*rounds, ([], None, 1000)]:
        for changes in writes:
            cluster.write(changes)
        if isinstance(happens, dict):
            cluster.restore(happens)
        contents.begin_stream()
        stream = cluster.stream(contents.cursor, forgot=happens == "forgot")
        for told in islice(stream, count):
            read, before = contents.rows, contents.rows.copy()
            told(contents)
            assert len(read.items() ^ before.items()) <= 2  # one row: its old and its new value
            if contents.cursor is not None:
                epoch, revision = map(int, contents.cursor.split("."))
                assert contents.rows == cluster.rows[epoch, revision]
    assert contents.rows == cluster.rows[cluster.epoch, cluster.revision]
