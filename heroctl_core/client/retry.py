"""Which node a call goes to, for how long, and what follows when that fails. Pure: times come in.

A call has one deadline. Within it each try has its own, short one, so that a node that hangs costs
a second. After that the next try waits twice as long, for a connection or an answer that takes its
time: where all of them take more than a second, none would ever come.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from typing import Final, NoReturn

from ..base.addresses import API_PORT
from ..errors import HeroctlError, NodeFault, NotApplied, OutcomeUnknown, Overloaded, Unreachable
from .dialing import Target
from .response_parser import BadAnswer
from .wire import Call, ForeignResponse, Lost, Undialled

CALL_S: Final = 15.0
FIRST_BYTE_S: Final = 1.0
LAST_DIAL_S: Final = 5.0  # a person waits so long for the only node that is left
_LEFT_ALONE_S: Final = 1.0
_HUNG_UP: Final = (BadAnswer, ConnectionError)
_NAME_OTHERS: Final = (
    'see that a node runs there, or name others: HEROCTL_ADDR, or Client("https://HOST:7100")'
)
_LOOK: Final = "look whether it was done, before you do it again"
_PAUSE_MIN_S: Final = 0.05
_PAUSE_MAX_S: Final = 1.0


class Nodes:
    """The nodes of one cluster, in one order that chance makes: clients spread. A client stays with
    the first node until that fails. Any thread."""

    def __init__(self, targets: Iterable[Target], *, is_shuffled: bool = True) -> None:
        self.order = list(dict.fromkeys(targets))
        if is_shuffled:
            random.shuffle(self.order)
        self.alone_until_s = dict.fromkeys(self.order, 0.0)

    def leave(self, node: Target, now_s: float) -> None:
        """It fails: for about a second others are asked, if there are any, and then it is the
        last."""
        self.alone_until_s[node] = now_s + _LEFT_ALONE_S * random.uniform(0.8, 1.2)
        first, *others = self.order
        if first == node:
            self.order = [*others, node]

    def prefer(self, node: Target) -> None:
        """It is asked next."""
        self.alone_until_s[node] = 0.0
        self.order = [node, *(each for each in self.order if each != node)]

    def have_rested(self, now_s: float, fitting: Iterable[Target]) -> bool:
        """Whether one of those that fit did not fail a moment ago."""
        return any(self.alone_until_s[node] <= now_s for node in fitting)

    def choose(self, now_s: float, fitting: Sequence[Target] | None = None) -> Target:
        """Whom to ask now, of those that fit."""
        fitting = fitting or self.order
        rested = (node for node in fitting if self.alone_until_s[node] <= now_s)
        return next(rested, fitting[0])


class Tries:
    """What becomes of one call. `next_node`, then one of the others with what went wrong: it gives
    the seconds until the next try, or raises what the caller is told.

    A person at a terminal is not patient: each node is asked once, and then hears why not."""

    def __init__(
        self,
        call: Call,
        nodes: Nodes,
        until_s: float,
        *,
        is_patient: bool = True,
        overload_retries: int = 0,
    ) -> None:
        """`overload_retries` is how often a caller that is not patient retries after a 429."""
        self._overload_retries = overload_retries
        self._call, self._nodes, self.until_s = call, nodes, until_s
        self._is_patient = is_patient
        self._silence_s = FIRST_BYTE_S
        self._pause_s = 2 * _PAUSE_MIN_S
        self._node: Target | None = None  # that got it last
        self.may_be_done = False  # of a write: its answer was lost
        self._said: tuple[Target, HeroctlError] | None = None  # by a node, last
        self._silent: dict[Target, Unreachable] = {}
        self._over: set[Target] = set()  # these are not asked again

    def next_node(self, now_s: float) -> Target:
        """The node that is asked now."""
        if self._node is None or not self._call.is_bound:
            self._node = self._nodes.choose(now_s, self._left)
        return self._node

    @property
    def _left(self) -> list[Target]:
        """Who may be asked. Over a socket comes another caller, whose request ids are their own."""
        left = [node for node in self._nodes.order if node not in self._over]
        if self.may_be_done and self._node is not None:
            left = [node for node in left if node.is_local == self._node.is_local]
        return left

    def left_s(self, now_s: float) -> float:
        """Until the deadline of the call."""
        return max(0.0, self.until_s - now_s)

    def dial_s(self, now_s: float) -> float:
        """How long a connection to the node may take, with its TLS handshake."""
        is_last = not self._is_patient and len(self._left) == 1
        return min(self.left_s(now_s), LAST_DIAL_S if is_last else self._silence_s)

    def silence_s(self, now_s: float) -> float:
        """How long the node may take for the first byte of its answer."""
        can_move = self._call.may_repeat and not self._call.is_bound and len(self._left) > 1
        return min(self.left_s(now_s), self._silence_s if can_move else self.left_s(now_s))

    def undialled(self, node: Target, error: Undialled, now_s: float) -> float:
        """Nobody is there, and nothing was sent."""
        self._node = None if not self.may_be_done else self._node
        self._silent[node] = error.why
        self._nodes.leave(node, now_s)
        self._over |= {node} if error.is_lasting or not self._is_patient else set()
        self._wait_longer(error)
        return self._again(now_s)

    def lost(self, node: Target, error: Lost, now_s: float) -> float:
        """The answer did not come, or broke off."""
        is_lasting = False
        if isinstance(error, ForeignResponse):
            if not error.may_have_reached_node:
                return self._not_forwarded(node, error, now_s)
            is_lasting = error.is_lasting
        hint = error.hint or port_hint(node, error.__cause__)
        told = Unreachable(f"{node.text} did not answer: {error}", hint=hint)
        is_first = node not in self._silent and isinstance(error.__cause__, _HUNG_UP)
        asks_again = is_first and not self._is_patient  # it is asked once more
        self._silent[node] = told
        self.may_be_done |= self._call.request_id is not None
        if not self._call.may_repeat:
            self._give_up()
        if error.is_old:  # the node may be well: it closed what nobody had used for long
            return 0.0
        if not asks_again:
            self._nodes.leave(node, now_s)
            self._over |= set() if self._is_patient and not is_lasting else {node}
            if self._call.is_bound:
                self._give_up()
        self._wait_longer(error)
        return self._again(now_s)

    def _not_forwarded(self, node: Target, response: ForeignResponse, now_s: float) -> float:
        """Handle a request that a proxy refused: like a failed connection, it had no effect."""
        error = response.to_error(node.text)
        if not isinstance(error, Unreachable):
            raise self._unknown(error) if self.may_be_done else error
        return self.undialled(node, Undialled(error, is_lasting=response.is_lasting), now_s)

    def refused(self, node: Target, error: HeroctlError, now_s: float) -> float:
        """The answer is an error."""
        is_unknown = isinstance(error, OutcomeUnknown) and self._call.request_id is not None
        # Who may not ask any more is not told what became of the write.
        is_unknown |= self.may_be_done and error.reason == "denied"
        self.may_be_done |= is_unknown
        is_passing = isinstance(error, NotApplied) or (
            isinstance(error, NodeFault | OutcomeUnknown) and self._call.may_repeat
        )
        has_quorum = isinstance(error, Overloaded)
        if not is_passing or (self._call.is_bound and not has_quorum):
            raise self._unknown(error) if is_unknown else error
        self._said = node, error
        pause_s = max(getattr(error, "retry_after_s", 0), self._pause())
        if has_quorum and not self._is_patient:
            self._overload_retries -= 1
            if self._overload_retries < 0 or pause_s >= self.left_s(now_s):
                raise self._unknown(error) if self.may_be_done else error
            return pause_s
        if not has_quorum:
            self._nodes.leave(node, now_s)
            self._over |= set() if self._is_patient else {node}
        return self._again(now_s, pause_s)

    def _wait_longer(self, error: Lost | Undialled) -> None:
        """The next time, when it was time that lacked: who hangs up says nothing of others."""
        if isinstance(error.__cause__, TimeoutError):
            self._silence_s *= 2

    def _pause(self) -> float:
        pause_s = random.uniform(_PAUSE_MIN_S, self._pause_s)
        self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)
        return pause_s

    def _again(self, now_s: float, pause_s: float | None = None) -> float:
        if not self._left:
            self._give_up()
        if not self._is_patient:
            return 0.0
        if pause_s is None:
            pause_s = 0.0 if self._nodes.have_rested(now_s, self._left) else self._pause()
        if pause_s >= self.left_s(now_s):
            self._give_up()
        return pause_s

    def _give_up(self) -> NoReturn:
        silent = list(self._silent.values())
        if self._said is None:
            hint = silent[0].hint or (_NAME_OTHERS if self._is_patient else None)
            told: HeroctlError = Unreachable("; ".join(map(str, silent)), hint=hint)
        else:
            node, told = self._said
            self._nodes.prefer(node)  # for its copy
        raise self._unknown(silent[0] if silent else told) if self.may_be_done else told

    def _unknown(self, error: HeroctlError) -> OutcomeUnknown:
        request_id = self._call.request_id
        assert request_id is not None
        told = error.message.removesuffix(f", request id {request_id.hex()}")
        if isinstance(error, OutcomeUnknown):
            hints = [error.hint]
        else:
            hints = [OutcomeUnknown.default_hint if self._call.may_repeat else _LOOK, error.hint]
        return OutcomeUnknown(
            f"{told}, request id {request_id.hex()}",
            hint="; ".join(filter(None, hints)),
            request_id=request_id,
        )


def port_hint(node: Target, lost: BaseException | None) -> str | None:
    """What may be wrong with an address where somebody hangs up without a word of HTTP."""
    if node.is_local:
        return None
    is_this = f"is this the Raft port? The API listens on api.listen ({API_PORT})"
    if hasattr(lost, "library"):  # OpenSSL's: it asks for a certificate
        return is_this
    hung_up = isinstance(lost, _HUNG_UP) and not node.has_tls
    with_tls = node.with_scheme("https://")
    return f"{is_this}; a node with tls speaks HTTPS: {with_tls}" if hung_up else None
