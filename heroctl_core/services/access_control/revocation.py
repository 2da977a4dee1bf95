"""Limit how long a node that is behind accepts the writes of a revoked token.

The node that receives a write checks its permissions, and the leader does not check them again. A
node whose state may be more than a second old must therefore catch up first.

Renewals of locks do not wait, so that a slow node does not cost a lock. Neither do stale reads,
requests that need no quorum, or the operator, who has no token.

In an embedded node, the check covers writes with an actor from `authenticate`, and linearizable
`get` and `list` calls for jobs, secrets and settings. A future's callback cannot wait for the node
to catch up, so its `submit` then gets NotApplied.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from ...base.recorded_phrases import strip_stale_read_hint
from ...errors import NotApplied, UsageError
from ..reads import StateReader
from .authorization import Actor, Credential, build_token_expired_error

_AGE_MAX_S: Final = 1.0  # The manual promises two seconds, which leaves one for errors of the age.


class RevocationGuard:
    """Decides whether this node's tokens and policies are recent enough for a write. Thread-safe.

    `look_up_actor` returns the actor of a credential from the local state, or raises Denied.
    `time_ms` returns the time against which tokens expire.
    """

    def __init__(
        self,
        reader: StateReader,
        look_up_actor: Callable[[Credential], Actor],
        time_ms: Callable[[], int],
    ) -> None:
        self._reader = reader
        self._look_up_actor = look_up_actor
        self._time_ms = time_ms
        self._recent_until_s = -math.inf
        # By credential and version of the ACL table. Each reading of the age empties it.
        self._actors: dict[tuple[Credential, int], Actor] = {}

    def is_state_recent(self) -> bool:
        """Return whether this node has applied every revocation that is more than a second old.

        Authenticate after this call, because the node may have caught up just before it.
        """
        now_s = time.monotonic()
        if now_s >= self._recent_until_s:  # Reading the age for each write would slow it down.
            self._recent_until_s = now_s + _AGE_MAX_S - self._reader.get_age_s()
            self._actors = {}
        return now_s < self._recent_until_s

    def catch_up_if_behind(self, *, is_read: bool = False) -> None:
        """Block until the state is recent, or raise NotApplied."""
        if self.is_state_recent():
            return
        try:
            self._reader.wait_for_barrier("linearizable")
        except NotApplied as error:
            if is_read:
                raise
            raise convert_to_write_error(error) from None
        except UsageError as error:  # The callback of a future may submit, but cannot wait.
            raise NotApplied(f"this node must catch up first: {error.message}") from error

    def confirm(self, credential: Credential, *, is_read: bool) -> Actor:
        """Return the actor that a credential identifies now, or raise Denied or NotApplied."""
        self.catch_up_if_behind(is_read=is_read)
        actors = self._actors
        key = credential, self._reader.fingerprint("acl")
        if (actor := actors.get(key)) is None:
            actor = actors[key] = self._look_up_actor(credential)
        if actor.expires_ms is not None and self._time_ms() >= actor.expires_ms:
            raise build_token_expired_error(actor.name, actor.expires_ms)
        return actor


def convert_to_write_error(error: BaseException) -> BaseException:
    """Return the error of a write that was not proposed, because its read barrier failed."""
    if isinstance(error, NotApplied) and error._write_message:
        return type(error)(error._write_message, hint=strip_stale_read_hint(error.hint or ""))
    return error.with_traceback(None)  # Several requests may share this error.
