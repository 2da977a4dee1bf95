"""Group membership: each member holds the lock `group/GROUP/ID`, whose note is its data."""

from __future__ import annotations

import json
import logging
import math
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any, Final, Self

from .. import limits
from ..base.blocking_handles import BlockingHandle, abandon_if_cancelled
from ..base.quoting import quote
from ..base.service import Service
from ..base.threads.forks import detect_fork
from ..base.threads.library_threads import create_library_thread, join_threads
from ..base.threads.starts import start_or_refuse
from ..errors import CommandRejected, Compacted, HeroctlError, Overloaded, SlowConsumer
from ..values.rows import HeldLock
from .acquisition import LockRequest, check_lock_name
from .session import LockSession

_REJOIN_PAUSE_S: Final = 1.0

log = logging.getLogger("heroctl.locks")


@dataclass(frozen=True, slots=True)
class GroupMember:
    """A live member of a group.

    Attributes:
        id: A random id, which is the same as `Membership.id` in the member's process.
        holder: A description of the member's process.
        data: The data that the member passed to `join`.
    """

    id: str
    holder: str
    data: dict[str, Any]


class Membership(BlockingHandle):
    """This process's membership in a group. Leaving its `with` block leaves the group.

    If the membership expires, for example without a quorum, a background thread joins again.

    Attributes:
        id: The id under which `members` lists this member.
    """

    def __init__(self, session: LockSession, request: LockRequest) -> None:
        self.id = request.name.rpartition("/")[2]
        self._timeout_s = request.timeout_s
        self._session = session
        self._has_left = threading.Event()
        self._lock = session.acquire_request(request)
        self._fork_count = detect_fork()
        self._thread = create_library_thread(
            self._rejoin_group_until_left,
            args=(replace(request, wait_s=None, timeout_s=math.inf),),
            name="heroctl-group",
        )
        try:
            start_or_refuse(self._thread)
        except Overloaded:
            self._lock.release()
            raise
        session.before_close.add(self.leave)

    def __repr__(self) -> str:
        return f"<Membership {self._lock.name}{' (left)' * self._has_left.is_set()}>"

    def leave(self) -> None:
        """Leave the group, and block until the cluster has been informed. Idempotent."""
        if detect_fork() != self._fork_count:  # The membership is the parent's.
            return
        self._has_left.set()
        self._lock.lose("this process left the group")
        self._session.wake()
        join_threads([self._thread], self._timeout_s)
        self._session.before_close.discard(self.leave)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()

    def _abandon(self) -> None:
        self.leave()

    def _rejoin_group_until_left(self, request: LockRequest) -> None:
        while True:
            if not self._has_left.is_set():
                self._lock.lost.wait()
            self._lock.release()
            if self._has_left.wait(_REJOIN_PAUSE_S) or self._session.is_closed:
                return
            log.warning("membership %s has lapsed; joining again", request.name)
            try:
                self._lock = self._session.acquire_request(
                    request, keep_waiting=lambda: not self._has_left.is_set()
                )
            except HeroctlError as error:
                log.warning("membership %s could not be restored: %s", request.name, error)


class Groups(Service):
    """Groups of live processes, for service discovery. Thread-safe."""

    def __init__(
        self,
        get_session: Callable[[], LockSession],
        list_locks: Callable[[str], Iterable[HeldLock]],
        watch: Callable[[str], AbstractContextManager[Iterable[object]]],
        timeout_s: float = math.inf,
    ) -> None:
        self._timeout_s = timeout_s
        self._get_session = get_session
        self._list_locks = list_locks
        self._watch = watch

    def join(
        self, group: str, data: Mapping[str, Any] | None = None, *, ttl_s: float = 15.0
    ) -> Membership:
        """Join a group until this process leaves it, closes its control plane or dies.

        Args:
            group: The name of the group.
            data: What other processes should know about this member, up to 253 bytes as JSON.
            ttl_s: How long a dead member remains listed, from 5 to 120 seconds.

        Returns:
            The membership. Use it in a `with` block, or call `leave`.

        Raises:
            Invalid: An argument is not valid.
            TooLarge: `data` is too large.
            NotApplied: The cluster has no quorum.
        """
        request = build_join_request(group, data, ttl_s, self._timeout_s)
        return abandon_if_cancelled(Membership(self._get_session(), request))

    def members(self, group: str) -> list[GroupMember]:
        """Return the members of a group, in the order in which they joined.

        Args:
            group: The name of the group. A group that no process has joined is empty.
        """
        prefix = build_group_prefix(group)
        return parse_members(prefix, self._list_locks(prefix))

    def watch(self, group: str) -> Iterator[list[GroupMember]]:
        """Return an iterator that yields the members now, and again whenever they change.

        Args:
            group: The name of the group.
        """
        path = f"locks/{build_group_prefix(group)}"

        def iter_member_lists() -> Iterator[list[GroupMember]]:
            members = None
            while True:
                # The members are read again, so missed changes do not matter.
                with suppress(Compacted, SlowConsumer), self._watch(path) as changes:
                    for _ in chain([None], changes):
                        if (current := self.members(group)) != members:
                            yield list(members := current)
                    return

        return iter_member_lists()


def build_group_prefix(group: str) -> str:
    """Validate the name of a group, and return the prefix of its members' locks."""
    check_lock_name("group", group)
    return f"group/{group}/"


def build_join_request(
    group: str, data: Mapping[str, Any] | None, ttl_s: float, timeout_s: float
) -> LockRequest:
    """Validate the arguments of `join`, and return the request for a new member's lock."""
    name = build_group_prefix(group) + os.urandom(8).hex()
    if not isinstance(data, Mapping | None):
        raise CommandRejected("invalid", f"group {group}: data is {quote(data)}, not a mapping")
    try:
        note = json.dumps(dict(data or {}), separators=(",", ":"), allow_nan=False)
    except (TypeError, ValueError) as error:
        raise CommandRejected("invalid", f"group {group}: data is not JSON: {error}") from error
    if len(note) > limits.NAME_BYTES:
        raise CommandRejected(
            "too_large",
            f"group {group}: data has {len(note)} bytes as JSON, the limit is {limits.NAME_BYTES}",
            hint="store larger data in a setting, and pass its name",
        )
    return LockRequest(name, ttl_s, wait_s=0, note=note, timeout_s=timeout_s)


def parse_members(prefix: str, locks: Iterable[HeldLock]) -> list[GroupMember]:
    """Return the group members that the held `locks` under `prefix` represent.

    Locks of nested groups, and locks that `join` did not create, are skipped.
    """
    members = []
    for lock in sorted(locks, key=lambda lock: lock.revision):
        member_id = lock.name.removeprefix(prefix)
        try:
            data = json.loads(lock.note)
        except (ValueError, RecursionError):
            continue
        if "/" not in member_id and isinstance(data, dict):
            members.append(GroupMember(member_id, lock.holder, data))
    return members
