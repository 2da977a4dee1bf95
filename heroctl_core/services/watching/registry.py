"""The registry of a node's watches, which delivers each applied change to its subscribers.

One thread reads new events from the state machine's history and adds them to the queues of the
matching watches. A watcher that falls behind is disconnected without affecting the others.
"""

from __future__ import annotations

import logging
import os
import threading
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from itertools import groupby
from operator import itemgetter
from typing import Final, TypeVar

from ... import limits
from ...base.callbacks import log_callback_error
from ...base.codec import pack
from ...base.service import Service
from ...base.threads.library_threads import create_library_thread, join_threads
from ...base.threads.starts import start_or_refuse
from ...errors import (
    Compacted,
    EpochChanged,
    HeroctlError,
    Invalid,
    NodeFault,
    NotApplied,
    Overloaded,
    RightsChanged,
    SlowConsumer,
)
from ...raft.interface import READ_TIMEOUT_S, Replicator
from ...state.events import Event, WatchHistory
from ...values.rows import Change
from ..access_control.authorization import OPERATOR, Actor, list_acl_dependencies
from ..reads import call_between_entries, require_complete_state, wait_until_current
from .cursor_age import CursorAge
from .subjects import KeyRange, WatchableCollections, WatchableResource
from .watch import EMPTY_RANGE, Watch, parse_cursor, parse_marked_cursor

K = TypeVar("K")

_EVENT_BATCH_SIZE: Final = 1000

log = logging.getLogger("heroctl.watch")


class _UnknownRevision(Invalid):
    """A cursor refers to a revision that the cluster has not reached."""


class Watches(Service):
    """The registry of all watches on one node. Thread-safe."""

    def __init__(
        self,
        replicator: Replicator,
        resources: Iterable[WatchableResource],
        time_ms: Callable[[], int],
    ) -> None:
        self._replicator = replicator
        self.time_ms = time_ms  # The clock against which tokens expire.
        self.collections = WatchableCollections(
            resources, lambda: dict(replicator.status()._extensions)
        )
        self._start_id = os.urandom(8).hex()
        self._lock = threading.Lock()
        self._changed = threading.Event()
        # The first dispatch takes the machine's history. Until a watch starts the dispatcher,
        # nothing would release the events of a state that a restore has replaced.
        self._history = WatchHistory()
        self.epoch = replicator.machine.epoch
        # Every event up to this revision has been queued.
        self.position = replicator.machine.revision
        # The error that ends the watches when the node is closed normally.
        self.closed: HeroctlError = NodeFault("this node is closed", hint="watch another node")
        self._watches: dict[KeyRange, set[Watch]] = {}
        # For each table, how many watches have a prefix of each length.
        self._prefix_lengths: defaultdict[str, Counter[int]] = defaultdict(Counter)
        self._count = 0
        self._count_by_actor: Counter[str] = Counter()  # The number of watches, by actor name.
        # How many watches depend on each policy, role and token.
        self._dependents: Counter[tuple[str, str | None]] = Counter()
        self._to_notify: deque[Watch] = deque()
        self._thread: threading.Thread | None = None
        self.ended: HeroctlError | None = None  # Why no more watches can be opened.

    def open(
        self,
        prefix: str = "",
        *,
        since: str | None = None,
        actor: Actor = OPERATOR,
        notify: Callable[[], object] | None = None,
    ) -> Watch:
        """Open a watch on the changes under a prefix.

        This returns immediately, unless this node has not reached `since` yet. It then waits at
        most 5 s.

        Args:
            prefix: "" for everything, "jobs/" for one collection, or "jobs/web" for the jobs whose
                names start with "web".
            since: The cursor to resume from, or None to start now.
            actor: The caller whose permissions are checked.
            notify: Called on another thread when a change arrives while none is waiting.

        Returns:
            The watch. Close it when you are done.

        Raises:
            Denied: The actor may see nothing under the prefix.
            Compacted: The changes after the cursor are no longer available.
            EpochChanged: The state was restored after the cursor was issued.
            NotApplied: The node is missing its state, could not catch up to the cursor, or has too
                many watches.
        """
        return self._open_watch(
            self.collections.resolve_prefix(prefix, actor), since, actor, notify
        )

    def resume(
        self,
        prefix: str = "",
        *,
        since: str | None = None,
        actor: Actor = OPERATOR,
        notify: Callable[[], object] | None = None,
    ) -> Watch:
        """Open a watch that brings a client's cache up to date from the cache's cursor.

        If there is no cursor, or it can no longer be used, the returned watch has `needs_rows` set
        and delivers no changes. In that case, reload the cache with `rows`, and open another watch
        from the cursor that `rows` returns. A node that is behind the cursor catches up first, so a
        cache never moves backward.

        `since` is the cache's cursor, including the suffix from `mark`, or None for an empty cache.
        `notify` is called on another thread when a change arrives while none is waiting.
        """
        key_range = self.collections.resolve_prefix(prefix, actor)
        mark = self.mark(prefix, actor)
        watch = None
        if since is not None:
            cursor, cursor_mark = parse_marked_cursor(since)
            with suppress(Compacted, EpochChanged, _UnknownRevision):
                self._wait_for_cursor(*parse_cursor(cursor))
                if cursor_mark == mark:
                    watch = self._open_watch(key_range, cursor, actor, notify)
        watch = watch or self._open_watch(EMPTY_RANGE, None, actor, notify)
        watch.mark = mark
        return watch

    def rows(self, prefix: str = "", *, actor: Actor = OPERATOR) -> tuple[str, Iterator[Change]]:
        """Read all rows under a prefix that the actor may see, from this node's state.

        If the actor's permissions changed before the rows were read, its watches have ended by the
        time this returns.

        Returns the cursor from which to watch, and an iterator that keeps the rows in memory until
        it is exhausted. The iterator raises Compacted or EpochChanged once a watch can no longer
        start from the cursor.
        """
        key_range = self.collections.resolve_prefix(prefix, actor)
        replicator = self._replicator
        take_view = require_complete_state(replicator.machine).view
        view = call_between_entries(replicator, take_view, READ_TIMEOUT_S)
        with self._lock:
            self._dispatch_pending_events_or_raise()

        def iterate_rows_while_cursor_is_valid() -> Iterator[Change]:
            for change in self.collections.rows(view, key_range, actor):
                machine = replicator.machine
                if machine.epoch != view.epoch:
                    raise _build_epoch_changed_error(view.epoch, machine.epoch)
                if machine.history.floor > view.revision:
                    raise self._build_compacted_error(view.revision)
                yield change

        return f"{view.epoch}.{view.revision}", iterate_rows_while_cursor_is_valid()

    def mark(self, prefix: str, actor: Actor) -> str:
        """Return a hash that identifies which data a client's cache holds.

        The hash is appended to the cache's cursor, so that the cache is reloaded when the hash
        changes. It differs between clusters, after a restore that starts a new generation of the
        cluster, after each restart of a sole voter, and between actors that may see different rows
        under the prefix.

        Raises:
            NotApplied: This node has not joined a cluster yet.
        """
        key_range = self.collections.resolve_prefix(prefix, actor)
        status = self._replicator.status()
        if not status.cluster_id:
            require_complete_state(self._replicator.machine)  # Its error may have the reason.
            raise NotApplied("this node has not joined a cluster yet", hint="use another node")
        history_ids = [link.restore_id for link in status.lineage[-1:]]
        if sum(member.voter for member in status.members) == 1:
            history_ids.append(self._start_id)  # No peer would notice a rollback of its disk.
        visibility = self.collections.list_visibility_rules(key_range, actor)
        digest = sha256(pack([status.cluster_id, history_ids, list(key_range), visibility]))
        return digest.hexdigest()[:16]

    def _create_cursor_age(self) -> CursorAge:
        return CursorAge(self._replicator.status)

    def _open_watch(
        self,
        key_range: KeyRange,
        since: str | None,
        actor: Actor,
        notify: Callable[[], object] | None,
    ) -> Watch:
        watch = Watch(self, key_range, actor, notify)
        cursor = None if since is None else self._wait_for_cursor(*parse_cursor(since))
        # The watch would otherwise report old changes as new ones.
        require_complete_state(self._replicator.machine)
        with self._lock:
            self._dispatch_pending_events_or_raise()
            history = self._history
            position = self.position
            after = position if cursor is None else self._check_cursor_epoch_is_current(*cursor)
        # This may scan 100,000 changes, so it runs without the lock to avoid blocking other
        # watches.
        watch.begin(after, self._read_events(history, after, position))
        with self._lock:
            self._dispatch_pending_events_or_raise()
            if history is not self._history:
                raise self._build_compacted_error(after)
            if self._count >= limits.WATCHERS:
                raise Overloaded(f"this node already has the maximum of {limits.WATCHERS} watchers")
            self._check_watch_quota(actor)
            late = self._read_events(history, max(after, position), self.position)
            if self._build_permissions_changed_predicate(late)(watch):
                raise RightsChanged(
                    f"the permissions of {actor.name} changed while the watch was opened"
                )
            watch.add_missed(late)
            self._watches.setdefault(watch.place, set()).add(watch)
            self._count += 1
            self._count_by_actor[actor.name] += 1
            self._dependents.update(list_acl_dependencies(actor))
            table, prefix = watch.place
            self._prefix_lengths[table][len(prefix)] += 1
        return watch

    def forget(self, watch: Watch) -> None:
        """Unregister `watch`, so that it receives no more changes."""
        with self._lock:
            self._unregister_watch(watch)

    def schedule_notification(self, watch: Watch) -> None:
        """Schedule a call of the `notify` callback of `watch` on the dispatch thread."""
        self._to_notify.append(watch)
        if not self._changed.is_set():
            self._changed.set()

    def close(self, fault: HeroctlError | None = None) -> None:
        """End every watch, with the `fault` that stopped the node if any, and stop. Idempotent."""
        ended = NodeFault(fault.message, hint=fault.hint) if fault else self.closed
        with self._lock:
            self._end_watches(ended)
            # Set this last: the thread may now exit, and it notifies all watchers when it does.
            self.ended = self.ended or ended
        self._changed.set()
        if self._thread is not None:
            join_threads([self._thread])

    def _wait_for_cursor(self, epoch: int, revision: int) -> tuple[int, int]:
        """Wait until this node has applied a watch cursor's revision, and return the cursor.

        Raises:
            Invalid: The revision is ahead of the whole cluster, so the watch would wait forever.
            NotApplied: The cluster has no leader or no quorum.
        """
        machine = self._replicator.machine
        if (epoch, revision) > (machine.epoch, machine.revision):
            wait_until_current(self._replicator)
            machine = self._replicator.machine
            if epoch == machine.epoch and revision > machine.revision:
                reached = machine.revision
                raise _UnknownRevision(
                    "invalid",
                    f"cannot watch from future cursor {epoch}.{revision}: "
                    f"the state is at revision {reached}",
                )
        return epoch, revision

    def _read_events(
        self, history: WatchHistory, after_revision: int, last_revision: int
    ) -> list[Event]:
        """Return the events after `after_revision` up to `last_revision`, or raise Compacted."""
        events = history.read_after(after_revision, 2 * limits.WATCH_EVENTS)
        if after_revision < history.floor:
            raise self._build_compacted_error(after_revision)
        return [event for event in events if event[0] <= last_revision]

    def change(self, event: Event, seen: int) -> Change:
        """Convert an event to the change that a watcher receives, with a cursor at `seen`."""
        return self.collections.change(self.epoch, event, seen)

    # The methods below run on the dispatch thread or with the lock held.

    def _dispatch_pending_events_or_raise(self) -> None:
        """Queue every event that has been applied. Raise NodeFault if the node is closed."""
        if self.ended is not None:
            raise self.ended.with_traceback(None)
        self._start_dispatcher()
        self._dispatch_new_events()

    def _run_dispatcher(self) -> None:
        try:
            while self.ended is None:
                self._changed.wait()
                self._changed.clear()
                with self._lock:
                    self._dispatch_new_events()
                self._run_notify_callbacks()
        except Exception as error:  # End all watches, or they would wait forever.
            log.exception("the watch dispatcher failed")
            with self._lock:
                self.ended = NodeFault(f"the watch dispatcher failed: {error!r}")
                self._end_watches(self.ended)
        self._run_notify_callbacks()

    def _run_notify_callbacks(self) -> None:
        """Run pending `notify` callbacks without the lock, so they can open and close watches."""
        while self._to_notify:
            watch = self._to_notify.popleft()
            try:
                if watch.notify is not None and not watch.is_closed:
                    watch.notify()
            # One failed callback must not keep the other watchers waiting.
            except BaseException as error:  # noqa: BLE001
                log_callback_error(log, f"notifying a watcher of {watch.place}", error)

    def _start_dispatcher(self) -> None:
        if self._thread is None:
            thread = create_library_thread(self._run_dispatcher, name="heroctl-watch")
            start_or_refuse(thread)
            self._replicator.on_change(self._wake_dispatcher_if_needed)
            self._thread = thread

    def _wake_dispatcher_if_needed(self) -> None:
        """Spare the writes that no watch follows a thread switch. The engine thread calls this."""
        if not self._changed.is_set() and self._lock.acquire(blocking=False):
            try:
                if self._skip_unwatched_events():
                    return
            finally:
                self._lock.release()
        self._changed.set()

    def _skip_unwatched_events(self) -> bool:
        """Advance past all new events and return True, unless one of them needs the dispatcher."""
        machine = self._replicator.machine
        history = self._history
        if machine.history is not history or self.position < history.floor:
            return False
        events = history.read_after(self.position, _EVENT_BATCH_SIZE)
        if len(events) >= _EVENT_BATCH_SIZE:
            return False
        for event in events:
            if event[1] == "acl" or any(self._find_watches_of_row(event)):
                return False
        if events:
            self.position = events[-1][0]
        return True

    def _dispatch_new_events(self) -> None:
        machine = self._replicator.machine
        if machine.history is not self._history:
            self._reset_after_state_replaced(machine.history, machine.epoch)
        while events := self._history.read_after(self.position, _EVENT_BATCH_SIZE):
            if self.position < self._history.floor:
                self._end_watches(self._build_compacted_error(self.position))
            for _, revision_events in groupby(events, itemgetter(0)):
                self._dispatch_events_of_revision(list(revision_events))
            self.position = events[-1][0]

    def _reset_after_state_replaced(self, history: WatchHistory, epoch: int) -> None:
        """End all watches after a restore or a Raft snapshot has replaced the state."""
        if epoch != self.epoch:
            self._end_watches(_build_epoch_changed_error(self.epoch, epoch))
        else:
            self._end_watches(self._build_compacted_error(self.position))
        self._history = history
        self.epoch = epoch
        self.position = history.floor

    def _dispatch_events_of_revision(self, events: list[Event]) -> None:
        if any(event[1] == "acl" and self._affects_watcher_permissions(event) for event in events):
            changed = RightsChanged(
                "the watch ended: its token, or a policy or role of that token, was changed"
            )
            self._end_watches(changed, self._build_permissions_changed_predicate(events))
        events_by_watch: dict[Watch, list[Event]] = {}
        for event in events:
            for watch in self._find_matching_watches(event):
                events_by_watch.setdefault(watch, []).append(event)
        for watch, matching in events_by_watch.items():
            if watch._make_room(len(matching)):
                watch.push(matching)
            else:
                self._disconnect_slow_watch(watch)

    def _affects_watcher_permissions(self, event: Event) -> bool:
        kind, name = self.collections.identify_row(event)
        return (kind, name) in self._dependents or (kind, None) in self._dependents

    def _build_permissions_changed_predicate(self, events: list[Event]) -> Callable[[Watch], bool]:
        written = [self.collections.identify_row(event) for event in events if event[1] == "acl"]
        return lambda watch: any(watch.actor.depends_on(kind, name) for kind, name in written)

    def _find_matching_watches(self, event: Event) -> Iterator[Watch]:
        is_visible: dict[int, bool] = {}  # Watchers that use one token mostly share an Actor.
        for watch in self._find_watches_of_row(event):
            if (actor := id(watch.actor)) not in is_visible:
                is_visible[actor] = watch.wants(event)
            if is_visible[actor]:
                yield watch

    def _find_watches_of_row(self, event: Event) -> Iterator[Watch]:
        """Yield the watches that follow an event's row, without checking their permissions."""
        _, table, key, row, _ = event
        for watched_table in (table, ""):
            lengths = self._prefix_lengths[watched_table]
            for length in range(len(key) + 1) if len(lengths) > len(key) else lengths:
                if length > len(key):
                    continue
                for watch in self._watches.get((watched_table, key[:length]), ()):
                    if watch._row_filter is None or watch._row_filter(key, row):
                        yield watch

    def _disconnect_slow_watch(self, watch: Watch) -> None:
        self._unregister_watch(watch)
        watch.end(
            SlowConsumer(f"the watch ended: {limits.WATCH_QUEUE} changes are waiting to be read")
        )
        log.warning("a watcher of %s was disconnected: it reads changes too slowly", watch.place)

    def _end_watches(
        self, error: HeroctlError, should_end: Callable[[Watch], bool] = lambda _: True
    ) -> None:
        for watches in list(self._watches.values()):
            for watch in filter(should_end, list(watches)):
                self._unregister_watch(watch)
                watch.end(error)

    def _unregister_watch(self, watch: Watch) -> None:
        watches = self._watches.get(watch.place, set())
        if watch in watches:
            watches.remove(watch)
            self._count -= 1
            table, prefix = watch.place
            _decrement_or_remove_count(self._count_by_actor, watch.actor.name)
            for dependency in list_acl_dependencies(watch.actor):
                _decrement_or_remove_count(self._dependents, dependency)
            _decrement_or_remove_count(self._prefix_lengths[table], len(prefix))
            if not watches:
                del self._watches[watch.place]

    def _check_watch_quota(self, actor: Actor) -> None:
        """Raise Overloaded if the actor would have more watches than remain free for others."""
        own = self._count_by_actor[actor.name]
        free = limits.WATCHERS - self._count
        if not actor.operator and own + 1 > free - 1:
            raise Overloaded(
                f"{actor.name} has {own} of {limits.WATCHERS} watchers, and {free} are free: the "
                "rest is reserved for other tokens"
            )

    def _check_cursor_epoch_is_current(self, epoch: int, revision: int) -> int:
        """Return a cursor's revision, or raise EpochChanged if the state was restored since."""
        if epoch != self.epoch:
            raise _build_epoch_changed_error(epoch, self.epoch)
        return revision

    def _build_compacted_error(self, revision: int) -> Compacted:
        return Compacted(
            f"the changes after revision {revision} are no longer available: the oldest is "
            f"{self._replicator.machine.history.floor + 1}"
        )


def _decrement_or_remove_count(counts: Counter[K], key: K) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


def _build_epoch_changed_error(cursor_epoch: int, current_epoch: int) -> EpochChanged:
    return EpochChanged(
        f"the state was restored: the cursor is from epoch {cursor_epoch}, "
        f"but the current epoch is {current_epoch}"
    )
