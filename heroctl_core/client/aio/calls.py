"""Carries calls to the nodes of a cluster and answers back, over connections that are kept.

What is tried again, and where, is decided in retry.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from time import monotonic
from typing import Final, TypeVar

from ...errors import HeroctlError, RightsChanged, Unreachable
from ..credentials import Credentials
from ..dialing import Target, is_lasting, words
from ..intermediaries import media_type
from ..response_parser import BadAnswer, Head, Reader
from ..retry import Nodes, Tries
from ..wire import (
    Answer,
    Call,
    Event,
    Events,
    ForeignResponse,
    Lost,
    Undialled,
    answer_of,
    check_base_path,
    error_of,
    problem_of,
)
from .backend import Slots, Stream, dial, home, sleep

T = TypeVar("T")

_NOTHING: Final = Call("GET", "")  # only a connection is wanted

CONNECTIONS: Final = 16  # to one node, for calls; each stream has one of its own
SILENCE_S: Final = 30.0  # in a stream of events: a node says something every two seconds


class Connection:
    """One connection to a node, for one call at a time."""

    def __init__(self, stream: Stream, node: Target, credentials: Credentials) -> None:
        self.node, self._credentials = node, credentials
        self._stream = stream
        self._reader = Reader()
        self.is_new = True  # no call has used it
        self.close, self.hang_up = stream.close, stream.hang_up

    async def ask(self, call: Call, silence_s: float, until_s: float) -> tuple[Head, bytes]:
        """The whole answer. Lost when it does not begin within `silence_s`, or end in time."""
        begun_s = monotonic()
        await self.send(call, silence_s, call.body or b"")
        head = await self.head(begun_s + silence_s)
        body = await self.rest(until_s)
        self.is_new = False
        return head, body

    async def send(
        self, call: Call, silence_s: float, body: bytes, size: int | None = None
    ) -> None:
        """Sends the request; with `size` its body follows by `push`."""
        self._reader.begin()
        length = len(body) if size is None else size
        sized = f"Content-Length: {length}\r\n" if call.request_id else ""
        lines = f"{self._credentials.lines(self.node)}{call.headers}{sized}"
        text = f"{call.method} {self.node.url.base_path}{call.target} HTTP/1.1\r\n{lines}\r\n"
        await self.push(text.encode() + body, silence_s)

    async def push(self, data: bytes, silence_s: float) -> None:
        """Sends more of the body."""
        try:
            await self._stream.send(data, silence_s)
        except (BrokenPipeError, ConnectionResetError):
            pass  # a node that refuses a body early has answered before we were done
        except OSError as error:
            raise Lost(words(error)) from error

    async def is_invited(self, timeout_s: float) -> bool:
        """Whether the body may follow: a node that refuses it says so before. A proxy may say
        nothing at all (RFC 9110, 10.1.1)."""
        until_s = monotonic() + timeout_s
        while not self._reader.is_continued and self._reader.head is None:
            try:
                await self._read(until_s - monotonic())
            except Lost as error:
                if not isinstance(error.__cause__, TimeoutError):
                    raise
                break
        return self._reader.head is None

    async def head(self, until_s: float) -> Head:
        """The head of the answer."""
        while self._reader.head is None:
            await self._read(until_s - monotonic())
        return self._reader.head

    async def rest(self, until_s: float) -> bytes:
        """What is left of the body."""
        while not self._reader.is_whole:
            await self._read(until_s - monotonic())
        return self._reader.take()

    async def more(self, silence_s: float) -> bytes:
        """The next piece of a body; nothing at its end."""
        while not (data := self._reader.take()) and not self._reader.is_whole:
            await self._read(silence_s)
        return data

    async def _read(self, timeout_s: float) -> None:
        try:
            self._reader.feed(await self._stream.receive(timeout_s))
        except (OSError, BadAnswer) as error:
            closed = not self.is_new and not isinstance(error, TimeoutError)
            raise Lost(words(error), is_old=closed and self._reader.head is None) from error

    @property
    def is_reusable(self) -> bool:
        """Whether the next call may have it: only after a whole answer."""
        return self._reader.is_whole and self._reader.keeps_alive


class EventStream:
    """The server-sent events of one node, for one task. Close it."""

    def __init__(self, connection: Connection) -> None:
        self.node, self.connection = connection.node, connection
        self._events = Events()
        self._end: list[Event] = []
        self.close, self.hang_up = connection.close, connection.hang_up

    async def take(self, silence_s: float = SILENCE_S) -> list[Event]:
        """The next ones, as soon as there are any. Lost when the stream breaks off, or nothing at
        all comes for so long; or the error with which the node ended it."""
        events, self._end = self._end, []
        while not events:
            data = await self._more(silence_s)
            try:
                events = self._events.feed(data)
            except (BadAnswer, ValueError, KeyError) as cause:
                message = f"{self.node.text} sent an event that is not from a HeroCtl node"
                raise Unreachable(message) from cause
        if events[0].name == "end":
            error = error_of(events[0].body)
            if error.reason == "denied":  # a new stream shows the token that the file has by now
                raise RightsChanged(error.message) from error
            raise error
        if events[-1].name == "end":  # first those that came before it
            self._end = [events.pop()]
        return events

    async def _more(self, silence_s: float) -> bytes:
        if data := await self.connection.more(silence_s):
            return data
        raise Lost("it broke off")


class Place:
    """The connections to one node."""

    def __init__(self) -> None:
        self.slots = Slots(CONNECTIONS)
        self.kept: list[Connection] = []


class Calls:
    """All calls of one client. Any thread, also after a fork."""

    def __init__(
        self,
        targets: Sequence[Target],
        credentials: Credentials,
        *,
        is_patient: bool = True,
        overload_retries: int = 0,
    ) -> None:
        """`is_patient` and `overload_retries`: see Tries."""
        self.nodes = Nodes(targets, is_shuffled=is_patient)
        self._is_patient, self._overload_retries = is_patient, overload_retries
        self._credentials = credentials
        self._home: object = None
        self._places: dict[Target, Place] = {}

    async def ask(self, call: Call, within_s: float) -> Answer:
        """The answer, from whichever node gives one within that time; or the error that it is."""
        return await self._tried(call, within_s, self._ask)

    async def events(self, call: Call, within_s: float) -> EventStream:
        """The stream of whichever node begins one within that time."""
        return await self._tried(call, within_s, self._begin_events)

    async def connection(self, within_s: float) -> Connection:
        """One for a transfer, to a node that is there. Close it."""
        return await self._tried(_NOTHING, within_s, self._connect)

    def keep(self, connection: Connection) -> None:
        """The next call may have it."""
        self._place(connection.node).kept.append(connection)

    async def close(self) -> None:
        """Closes the connections; the next call opens others."""
        places, self._places = self._places, {}
        for place in places.values() if self._home == home() else ():
            with suppress(IndexError):  # calls of other threads may take some, too
                while True:
                    place.kept.pop().close()

    def begin_tries(self, call: Call, within_s: float) -> Tries:
        """Return the retry policy for one call that starts now."""
        return Tries(
            call,
            self.nodes,
            monotonic() + within_s,
            is_patient=self._is_patient,
            overload_retries=self._overload_retries,
        )

    async def _tried(
        self,
        call: Call,
        within_s: float,
        attempt: Callable[[Call, Target, Tries], Awaitable[T]],
    ) -> T:
        tries = self.begin_tries(call, within_s)
        while True:
            node, token = tries.next_node(monotonic()), self._credentials.token
            try:
                return await attempt(call, node, tries)
            except Undialled as error:
                pause_s = tries.undialled(node, error, monotonic())
            except Lost as error:
                pause_s = tries.lost(node, error, monotonic())
            except HeroctlError as error:
                # The ids of requests are their caller's own: another one would write again.
                may_change = error.http_status == 401 and not tries.may_be_done
                if may_change and self._credentials.has_other(token):
                    continue
                pause_s = tries.refused(node, error, monotonic())
            if pause_s:
                await sleep(pause_s)

    async def _ask(self, call: Call, node: Target, tries: Tries) -> Answer:
        place, connection = self._place(node), None
        alone_until_s = self.nodes.alone_until_s[node]
        try:
            await place.slots.take(tries.left_s(monotonic()))
        except TimeoutError as error:
            told = f"{CONNECTIONS} calls to {node.text} are under way already"
            raise Undialled(Unreachable(told)) from error
        try:
            is_left = self.nodes.alone_until_s[node] > alone_until_s
            if is_left and self.nodes.choose(monotonic()) != node:  # or all wait there in turn
                raise Undialled(Unreachable(f"{node.text} does not answer other calls"))
            with suppress(IndexError):  # there is none, or another thread was faster
                connection = place.kept.pop()
            # What cannot be repeated must not meet a connection that the node is closing.
            if connection is not None and not (call.may_repeat or connection.is_new):
                connection.close()
                connection = None
            connection = connection or await self._connect(call, node, tries)
            head, body = await connection.ask(call, tries.silence_s(monotonic()), tries.until_s)
            if connection.is_reusable:
                place.kept.append(connection)
                connection = None
        finally:
            if connection is not None:
                connection.close()
            place.slots.give()
        check_base_path(call, node.url.base_path, head, body)
        return answer_of(head, body, call.target)

    async def _begin_events(self, call: Call, node: Target, tries: Tries) -> EventStream:
        connection = await self._connect(call, node, tries)
        try:
            silence_s = tries.silence_s(monotonic())
            await connection.send(call, silence_s, b"")
            head = await connection.head(monotonic() + silence_s)
            if head.status == 200 and media_type(head) == "text/event-stream":
                return EventStream(connection)
            if head.status < 300:
                raise ForeignResponse(head)
            body = await connection.rest(tries.until_s)
            check_base_path(call, node.url.base_path, head, body)
            raise problem_of(head, body)
        except BaseException:
            connection.close()
            raise

    async def _connect(self, _: Call, node: Target, tries: Tries) -> Connection:
        """A new connection; Undialled when nobody is there."""
        context = self._credentials.context(node)
        try:
            stream = await dial(node, context, tries.dial_s(monotonic()))
            return Connection(stream, node, self._credentials)
        except OSError as error:
            fault = self._credentials.fault_of(error, node)
            if isinstance(fault, Unreachable):
                raise Undialled(fault, is_lasting=is_lasting(error)) from error
            raise fault from error

    def _place(self, node: Target) -> Place:
        """The connections to a node. Those of another process or event loop are dropped without a
        goodbye: they are somebody else's."""
        if self._home != (here := home()):
            self._places, self._home = {}, here
        if (place := self._places.get(node)) is None:
            place = self._places.setdefault(node, Place())
        return place
