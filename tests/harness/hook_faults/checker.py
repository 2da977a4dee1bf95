"""The rules that the history of one extension must follow. They use its order, but not its times.

Every write produces new data, and belongs to the epoch of its member. The data that is valid in an
epoch is the copy of the restored snapshot, the survivor's data, and whatever was written in it.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from .history import NO_DATA, EventKind, HookEvent

_FIRST_EPOCH: Final = 1


class HookChecker:
    """A model of one extension's data, which raises AssertionError at the first broken rule."""

    def __init__(self, *, on_disk: bool) -> None:
        self._on_disk = on_disk
        self._serialized: set[str] = set()
        self._last_serialized: dict[str, str] = {}  # By member. Its save may still be running.
        self._loadable: set[str] = set()  # The data that can have been the copy since it settled.
        self._epoch = _FIRST_EPOCH
        self._valid: dict[int, set[str]] = defaultdict(set, {_FIRST_EPOCH: {NO_DATA}})
        self._next_copy: str | None = None
        self._next_survivor_data: str | None = None
        # The epoch and digest of each copy that a member may have until the survivor has saved.
        self._provisional: set[tuple[int, str | None]] = set()
        self._kept: dict[str, tuple[int, str]] = {}  # The epoch and data that a member must keep.

    def check(self, event: HookEvent) -> None:
        """Check the next event, and update the model."""
        if event.epoch is not None:
            self._enter_epoch(event.epoch, event)
        match event.kind:
            case EventKind.WROTE:
                assert event.epoch is not None
                self._valid[event.epoch].add(event.digest)
                self._kept[event.member] = (event.epoch, event.digest)
            case EventKind.SERIALIZED:
                self._serialized.add(event.digest)
                self._loadable.add(event.digest)
                self._last_serialized[event.member] = event.digest
            case EventKind.RECEIVED:
                self._check_serialized(event)
                is_current = event.digest in self._loadable
                assert is_current, f"a copy was loaded after it had been replaced: {event}"
            case EventKind.STORED:
                self._check_serialized(event)
                assert self._is_valid(event), f"data from before a restore was stored: {event}"
            case EventKind.READY:
                self._check_ready_member(event)
            case EventKind.STARTED if not self._on_disk:
                self._kept.pop(event.member, None)
            case EventKind.EMPTIED:
                self._kept.pop(event.member, None)
            case EventKind.RESTORING:
                self._next_copy = event.digest
                self._next_survivor_data = None
                self._loadable.add(event.digest)
            case EventKind.SURVIVING:
                self._next_survivor_data = event.digest
            case EventKind.SETTLED:
                self._loadable = {event.digest, *self._last_serialized.values()}
                self._valid[_FIRST_EPOCH].discard(NO_DATA)
                self._next_copy = None

    def _enter_epoch(self, epoch: int, event: HookEvent) -> None:
        """Note the data of new epochs. A restore that seemed to fail may have begun one too."""
        while self._epoch < epoch:
            assert self._next_copy is not None, f"no restore explains this epoch: {event}"
            self._epoch += 1
            self._valid[self._epoch].add(self._next_copy)
            if self._next_survivor_data is not None:
                self._valid[self._epoch].add(self._next_survivor_data)
                self._provisional.add((self._epoch, self._next_copy))

    def _is_valid(self, event: HookEvent) -> bool:
        return event.epoch is not None and event.digest in self._valid[event.epoch]

    def _check_serialized(self, event: HookEvent) -> None:
        assert event.digest in self._serialized, f"no serialize returned these bytes: {event}"

    def _check_ready_member(self, event: HookEvent) -> None:
        assert event.epoch is not None
        assert self._is_valid(event), f"a member is ready with the wrong data: {event}"
        kept = self._kept.get(event.member)
        if kept is not None and kept[0] == event.epoch and kept not in self._provisional:
            assert event.digest == kept[1], f"a member has lost its data {kept[1]}: {event}"
        self._kept[event.member] = (event.epoch, event.digest)
