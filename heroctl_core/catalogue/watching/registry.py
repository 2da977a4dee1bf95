"""All watches of one node: every change of a row, as it is applied here, to those who want it.

One thread takes new events from the machine's history and puts them into the queues of the watches
that want them. A watcher that does not keep up is cut off, nobody else notices.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from itertools import groupby
from operator import itemgetter
from typing import Final, TypeVar

from ... import limits
from ...base.codec import pack
from ...base.deprecation import warn_renamed
from ...base.quoting import quote
from ...errors import (
    CommandRejected,
    Compacted,
    EpochChanged,
    HeroctlError,
    NodeFault,
    NotApplied,
    Overloaded,
    RightsChanged,
    SlowConsumer,
    UsageError,
)
from ...raft.interface import READ_TIMEOUT_S, Replicator
from ...state.events import Event, History
from ...values.rows import Change
from ..access_control.authorization import OPERATOR, Actor, list_dependencies
from ..reads import between_entries
from .subjects import Collections, Place, Watched
from .watch import NOWHERE, Watch, parse_cursor, parse_marked

K = TypeVar("K")

_EVENTS_AT_ONCE: Final = 1000

log = logging.getLogger("heroctl.watch")


class _UnknownRevision(CommandRejected):
    """No node has been at that revision."""


class Watches:
    """All watches of one node. Any thread."""

    def __init__(
        self, replicator: Replicator, resources: Iterable[Watched], time_ms: Callable[[], int]
    ) -> None:
        self._replicator = replicator
        self.time_ms = time_ms  # the clock by which tokens expire
        self.collections = Collections(resources)
        self._lock = threading.Lock()
        self._changed = threading.Event()
        self._history = replicator.machine.history
        self.epoch = replicator.machine.epoch
        self.position = replicator.machine.revision  # everything up to there is in the queues
        # Ends a watch whose node was closed in good order.
        self.closed: HeroctlError = NodeFault("this node is closed", hint="watch another node")
        self._watches: dict[Place, set[Watch]] = {}
        # For each table, how many watches have a prefix of each length.
        self._lengths: defaultdict[str, Counter[int]] = defaultdict(Counter)
        self._count = 0
        self._held: Counter[str] = Counter()  # watches by the name of the actor
        # How many watches depend on each policy, role and token.
        self._dependents: Counter[tuple[str, str | None]] = Counter()
        self._to_tell: deque[Watch] = deque()
        self._thread: threading.Thread | None = None
        self.ended: HeroctlError | None = None  # why no watch begins any more

    def open(
        self,
        prefix: str = "",
        *,
        since: str | None = None,
        actor: Actor = OPERATOR,
        notify: Callable[[], None] | None = None,
    ) -> Watch:
        """The changes under `prefix`: "" for all, "jobs/" for a kind, "jobs/web" for names that
        begin so. `since`: the cursor from which to go on; None: from now on. `notify` is called, on
        another thread, when something comes after a time with nothing to take.

        Comes at once, but for a cursor that this node has not reached yet: then it waits at most 5
        s and raises ReadOnly or NoLeader. Raises Compacted or EpochChanged when what came since the
        cursor is not known any more, and CommandRejected denied for an actor who may see nothing of
        it.
        """
        return self._open(self.collections.place(prefix, actor), since, actor, notify)

    def resume(
        self,
        prefix: str = "",
        *,
        since: str | None = None,
        actor: Actor = OPERATOR,
        notify: Callable[[], None] | None = None,
    ) -> Watch:
        """The same for who keeps a copy of the rows and goes on from a cursor with its `mark`. When
        what came since does not make the copy right again, or there is none, the watch `needs_rows`
        and gets no changes, only what ends it: read `rows`, and open another one from there.

        A node that is behind the cursor catches up first, so that no copy goes back.
        """
        place, mark = self.collections.place(prefix, actor), self.mark(prefix, actor)
        watch = None
        if since is not None:
            at, its_mark = parse_marked(since)
            with suppress(Compacted, EpochChanged, _UnknownRevision):
                self._reached(*parse_cursor(at))
                if its_mark == mark:
                    watch = self._open(place, at, actor, notify)
        watch = watch or self._open(NOWHERE, None, actor, notify)
        watch.mark = mark
        return watch

    def rows(self, prefix: str = "", *, actor: Actor = OPERATOR) -> tuple[str, Iterator[Change]]:
        """All rows under the prefix that the actor may see, as they are on this node, and the
        cursor from which a watch goes on. The rows are held in memory until the last was taken;
        Compacted or EpochChanged once no watch can go on from there. Where other rights are older
        than the rows, the watches of the actor have ended by now."""
        place = self.collections.place(prefix, actor)
        replicator = self._replicator
        view = between_entries(replicator, replicator.machine.view, READ_TIMEOUT_S)
        with self._lock:
            self._catch_up()

        def told() -> Iterator[Change]:
            for change in self.collections.rows(view, place, actor):
                machine = replicator.machine
                if machine.epoch != view.epoch:
                    raise _epoch_changed(view.epoch, machine.epoch)
                if machine.history.floor > view.revision:
                    raise self._compacted(view.revision)
                yield change

        return f"{view.epoch}.{view.revision}", told()

    def mark(self, prefix: str, actor: Actor) -> str:
        """The third part of a copy's cursor. It is another one in another cluster, after a restore
        that began a generation, and for who may see other rows under the prefix. NotApplied for a
        node that is not in a cluster yet."""
        place = self.collections.place(prefix, actor)
        status = self._replicator.status()
        if not status.cluster_id:
            raise NotApplied("this node belongs to no cluster yet", hint="ask another node")
        restored = [link.restore_id for link in status.lineage[-1:]]
        sight = self.collections.sight(place, actor)
        return sha256(pack([status.cluster_id, restored, list(place), sight])).hexdigest()[:16]

    def _open(
        self, place: Place, since: str | None, actor: Actor, notify: Callable[[], None] | None
    ) -> Watch:
        if not (notify is None or callable(notify)):
            raise UsageError(f"notify is {quote(notify)}, no function")
        watch = Watch(self, place, actor, notify)
        asked = None if since is None else self._reached(*parse_cursor(since))
        with self._lock:
            self._catch_up()
            history, position = self._history, self.position
            after = position if asked is None else self._checked(*asked)
        # A hundred thousand changes may be looked at: without the lock, or all others would wait.
        watch.begin(after, self._between(history, after, position))
        with self._lock:
            self._catch_up()
            if history is not self._history:
                raise self._compacted(after)
            if self._count >= limits.WATCHERS:
                raise Overloaded(f"{limits.WATCHERS} watchers are here already")
            self._check_share(actor)
            late = self._between(history, max(after, position), self.position)
            if self._concerns(late)(watch):
                raise RightsChanged(f"what {actor.name} may do was written at this moment")
            watch.go_on(late)
            self._watches.setdefault(watch.place, set()).add(watch)
            self._count += 1
            self._held[actor.name] += 1
            self._dependents.update(list_dependencies(actor))
            table, prefix = watch.place
            self._lengths[table][len(prefix)] += 1
        return watch

    def forget(self, watch: Watch) -> None:
        """The watcher does not want any more."""
        with self._lock:
            self._drop(watch)

    def tell(self, watch: Watch) -> None:
        """Its `notify` is called soon."""
        self._to_tell.append(watch)
        self._changed.set()

    def close(self, fault: HeroctlError | None = None) -> None:
        """Ends every watch and the thread; `fault` is why the node stopped itself. Idempotent."""
        ended = NodeFault(fault.message, hint=fault.hint) if fault else self.closed
        with self._lock:
            self._end_all(ended)
            self.ended = self.ended or ended  # last: the thread may look now, and notifies them all
        self._changed.set()
        if self._thread not in (None, threading.current_thread()):
            self._thread.join()

    def _reached(self, epoch: int, revision: int) -> tuple[int, int]:
        """The cursor, once this node has come as far. CommandRejected invalid for one of which the
        cluster knows nothing: its watcher would wait for ever. ReadOnly, NoLeader."""
        machine = self._replicator.machine
        if (epoch, revision) > (machine.epoch, machine.revision):
            self._replicator.read_barrier().result()
            machine = self._replicator.machine
            if epoch == machine.epoch and revision > machine.revision:
                reached = machine.revision
                raise _UnknownRevision(
                    "invalid", f"cursor {epoch}.{revision}: the state is at revision {reached}"
                )
        return epoch, revision

    def _between(self, history: History, after: int, until: int) -> list[Event]:
        """The events of these revisions; Compacted when not all of them are known any more."""
        found = history.after(after, 2 * limits.WATCH_EVENTS)
        if after < history.floor:
            raise self._compacted(after)
        return [event for event in found if event[0] <= until]

    def may_see(self, event: Event, actor: Actor) -> bool:
        """Call `collections.may_see`. This name is deprecated."""
        warn_renamed("watches.may_see()", "watches.collections.may_see()")
        return self.collections.may_see(event, actor)

    def change(self, event: Event, seen: int) -> Change:
        """See Collections.change."""
        return self.collections.change(self.epoch, event, seen)

    # -- one thread, or whoever holds the lock

    def _catch_up(self) -> None:
        """Everything that was applied is in the queues; NodeFault once the node is closed."""
        if self.ended is not None:
            raise self.ended.with_traceback(None)
        self._start()
        self._advance()

    def _run(self) -> None:
        try:
            while self.ended is None:
                self._changed.wait()
                self._changed.clear()
                with self._lock:
                    self._advance()
                self._notify()
        except Exception as error:  # or every watcher would wait for ever
            log.exception("watching ended")
            with self._lock:
                self.ended = NodeFault(f"watching ended: {error!r}")
                self._end_all(self.ended)
        self._notify()

    def _notify(self) -> None:
        """Calls who asked for it; without the lock, so that they may open and close watches."""
        while self._to_tell:
            watch = self._to_tell.popleft()
            try:
                if watch.notify is not None and not watch.is_closed:
                    watch.notify()
            except Exception:  # of somebody's code, as when its event loop is closed
                log.exception("a watcher of %s could not be notified", watch.place)

    def _start(self) -> None:
        if self._thread is None:
            self._replicator.on_change(self._changed.set)
            self._thread = threading.Thread(target=self._run, name="heroctl-watch", daemon=True)
            self._thread.start()

    def _advance(self) -> None:
        """Gives every new event to whoever wants it."""
        machine = self._replicator.machine
        if machine.history is not self._history:
            self._switch(machine.history, machine.epoch)
        while events := self._history.after(self.position, _EVENTS_AT_ONCE):
            if self.position < self._history.floor:
                self._end_all(self._compacted(self.position))
            for _, of_one in groupby(events, itemgetter(0)):
                self._give(list(of_one))
            self.position = events[-1][0]

    def _switch(self, history: History, epoch: int) -> None:
        """The machine's content was replaced: by a restore, or by a snapshot from the leader."""
        if epoch != self.epoch:
            self._end_all(_epoch_changed(self.epoch, epoch))
        else:
            self._end_all(self._compacted(self.position))
        self._history, self.epoch, self.position = history, epoch, history.floor

    def _give(self, events: list[Event]) -> None:
        """All events of one revision."""
        if any(event[1] == "acl" and self._has_dependents(event) for event in events):
            changed = RightsChanged("a policy, a role or the token of this watch was written")
            self._end_all(changed, self._concerns(events))
        wanted: dict[Watch, list[Event]] = {}
        for event in events:
            for watch in self._watching(event):
                wanted.setdefault(watch, []).append(event)
        for watch, theirs in wanted.items():
            if watch.has_room(len(theirs)):
                watch.push(theirs)
            else:
                self._cut(watch)

    def _has_dependents(self, event: Event) -> bool:
        kind, name = self.collections.named(event)
        return (kind, name) in self._dependents or (kind, None) in self._dependents

    def _concerns(self, events: list[Event]) -> Callable[[Watch], bool]:
        """Tells the watches whose rights may be others after these events."""
        written = [self.collections.named(event) for event in events if event[1] == "acl"]
        return lambda watch: any(watch.actor.rests_on(kind, name) for kind, name in written)

    def _watching(self, event: Event) -> Iterator[Watch]:
        _, table, key, *_ = event
        for place_table in (table, ""):
            for length in self._lengths_up_to(place_table, len(key)):
                yield from filter(
                    lambda watch: watch.wants(event),
                    self._watches.get((place_table, key[:length]), ()),
                )

    def _lengths_up_to(self, table: str, longest: int) -> list[int]:
        """Return the watched prefix lengths that a key of length `longest` can match."""
        lengths = self._lengths[table]
        if len(lengths) > longest:
            return [length for length in range(longest + 1) if length in lengths]
        return [length for length in lengths if length <= longest]

    def _cut(self, watch: Watch) -> None:
        self._drop(watch)
        watch.end(SlowConsumer(f"{limits.WATCH_QUEUE} changes wait to be taken"))
        log.warning("a watcher of %s was cut off: it does not take its changes", watch.place)

    def _end_all(
        self, error: HeroctlError, chosen: Callable[[Watch], bool] = lambda _: True
    ) -> None:
        for watches in list(self._watches.values()):
            for watch in filter(chosen, list(watches)):
                self._drop(watch)
                watch.end(error)

    def _drop(self, watch: Watch) -> None:
        watches = self._watches.get(watch.place, set())
        if watch in watches:
            watches.remove(watch)
            self._count -= 1
            table, prefix = watch.place
            _decrement(self._held, watch.actor.name)
            for dependency in list_dependencies(watch.actor):
                _decrement(self._dependents, dependency)
            _decrement(self._lengths[table], len(prefix))
            if not watches:
                del self._watches[watch.place]

    def _check_share(self, actor: Actor) -> None:
        """Overloaded for one whose watchers would be more than those that others may still open."""
        own, free = self._held[actor.name], limits.WATCHERS - self._count
        if not actor.operator and own + 1 > free - 1:
            raise Overloaded(
                f"{actor.name} has {own} of {limits.WATCHERS} watchers, and {free} are free: the "
                "rest is for others"
            )

    def _checked(self, epoch: int, revision: int) -> int:
        """The revision of a cursor."""
        if epoch != self.epoch:
            raise _epoch_changed(epoch, self.epoch)
        return revision

    def _compacted(self, revision: int) -> Compacted:
        return Compacted(
            f"the changes after revision {revision} are not known here any more: the oldest is "
            f"{self._replicator.machine.history.floor + 1}"
        )


def _decrement(counts: Counter[K], key: K) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


def _epoch_changed(old: int, new: int) -> EpochChanged:
    return EpochChanged(f"the state was restored: the cursor is of epoch {old}, this is {new}")
