"""Group membership for asyncio; see locks/groups.py."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from ...base.service import Service
from ...errors import Compacted
from ...locks.groups import (
    GroupMember,
    Membership,
    build_group_prefix,
    build_join_request,
    parse_members,
)
from ..threads import start_in_thread
from .locks import AsyncHandle, PendingEntry, await_in_thread

if TYPE_CHECKING:
    from ...locks.session import LockSession
    from ...values.rows import HeldLock
    from .watching import Watch


class AsyncMembership(AsyncHandle):
    """This process's membership in a group. Leaving its `async with` block leaves the group.

    Attributes:
        id: The id under which `members` lists this member.
    """

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self.id = membership.id

    def __repr__(self) -> str:
        return repr(self._membership).replace("<", "<Async", 1)

    def _abandon(self) -> None:
        self._membership.leave()

    async def leave(self) -> None:
        """Leave the group. Idempotent."""
        await await_in_thread(self._membership.leave)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.leave()


class AsyncGroups(Service):
    """Groups of live processes, for service discovery; see `Groups`."""

    def __init__(
        self,
        get_session: Callable[[], LockSession],
        list_locks: Callable[[str], Awaitable[Iterable[HeldLock]]],
        watch: Callable[[str], Awaitable[Watch]],
        timeout_s: float = math.inf,
    ) -> None:
        self._timeout_s = timeout_s
        self._get_session = get_session
        self._list_locks = list_locks
        self._watch = watch

    def join(
        self, group: str, data: Mapping[str, Any] | None = None, *, ttl_s: float = 15.0
    ) -> PendingEntry[AsyncMembership]:
        """Join a group with `async with` or `await`; see `Groups.join`.

        Args:
            group: The name of the group.
            data: What other processes should know about this member, up to 253 bytes as JSON.
            ttl_s: How long a dead member remains listed, from 5 to 120 seconds.

        Returns:
            An object that joins the group and gives the membership when it is awaited or entered.

        Raises:
            Invalid: An argument is not valid.
            TooLarge: `data` is too large.
            NotApplied: The cluster has no quorum.
        """
        request = build_join_request(group, data, ttl_s, self._timeout_s)

        async def join_in_thread() -> AsyncMembership:
            joining = start_in_thread(partial(Membership, self._get_session(), request))
            try:
                return AsyncMembership(await asyncio.wrap_future(joining))
            except asyncio.CancelledError:
                start_in_thread(lambda: joining.result().leave())
                raise

        return PendingEntry(join_in_thread)

    async def members(self, group: str) -> list[GroupMember]:
        """Return the members of a group, in the order in which they joined.

        Args:
            group: The name of the group. A group that no process has joined is empty.
        """
        prefix = build_group_prefix(group)
        return parse_members(prefix, await self._list_locks(prefix))

    def watch(self, group: str) -> AsyncIterator[list[GroupMember]]:
        """Return an iterator that yields the members now, and again whenever they change.

        Args:
            group: The name of the group.
        """
        path = f"locks/{build_group_prefix(group)}"

        async def yield_member_lists() -> AsyncIterator[list[GroupMember]]:
            members = None
            while True:
                # The members are read again, so missed changes do not matter.
                with suppress(Compacted):
                    async with await self._watch(path) as changes:
                        if (current := await self.members(group)) != members:
                            yield list(members := current)
                        async for _ in changes:
                            if (current := await self.members(group)) != members:
                                yield list(members := current)
                    return

        return yield_member_lists()
