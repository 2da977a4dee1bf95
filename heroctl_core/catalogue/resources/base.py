"""What every kind of named resource has: get, list and delete; how a row becomes a value.

A kind adds its own put, and a value class whose fields are called like those of the row.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import ClassVar, Generic

from ...base.codec import unpack
from ...base.quoting import as_text
from ...base.text import typed_fault
from ...cache.blocking_cache import LocalCopy
from ...errors import CommandRejected, UsageError
from ...state.acl_commands import DeleteToken
from ...state.commands import Command, Deletion, Expectation
from ...values.rows import Written
from ...values.value import V, value_of
from ..access_control.authorization import OPERATOR, Actor, check_actor, check_right
from ..reads import Consistency, Fields, Reader, check_page, check_type, may_list, reading
from ..values import check_expect, check_name
from ..watching.cache_source import Followers
from ..writes import Writer, writing
from .selectors import Term, terms_of


class Listed(Generic[V]):
    """Gets and lists the rows of one kind. Any thread."""

    noun: ClassVar[str]  # "job" in the message "job web does not exist"
    right: ClassVar[str]  # the resource that rules name
    table: ClassVar[str]
    collection: ClassVar[str]  # the table as users see it, as in jobs/web
    prefix: ClassVar[str] = ""  # all keys in the table begin with it
    keyed_by_name: ClassVar[bool] = True
    value: type[V]
    followers: Followers  # the catalogue's

    def __init__(self, writer: Writer, reader: Reader) -> None:
        self._writer = writer
        self._reader = reader

    @reading
    def get(
        self, name: str, *, consistency: Consistency = "linearizable", actor: Actor = OPERATOR
    ) -> V:
        """The one of that name; CommandRejected not_found."""
        found = self.of_row(name, self._row(name, consistency, actor))
        return self._completed([found], consistency)[0]

    @reading
    def list(
        self,
        prefix: str = "",
        *,
        labels: Mapping[str, str] | str | None = None,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> builtins.list[V]:
        """Those that the actor may see, by name, behind the name `after`, which have all of
        `labels` or fit them as a selector: `team in (shop, web), tier != db`."""
        return self.page(
            prefix, labels=labels, limit=limit, after=after, consistency=consistency, actor=actor
        )

    @reading
    def page(
        self,
        prefix: str = "",
        *,
        labels: Mapping[str, str] | str | None = None,
        limit: int | None = None,
        after: str | None = None,
        before: str | None = None,
        fits: Callable[[Fields], bool] | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> builtins.list[V]:
        """As `list`, or the last ones in front of the name `before`. `fits` gets the fields of each
        row, and says whether it is wanted."""
        may_list(actor, self.right)
        check_page(prefix, after, limit)
        check_type("before", before, str | None)
        wanted = self._selector(labels)

        def make(key: str, row: bytes) -> V | None:
            name = key.removeprefix(self.prefix)
            if not actor.may_see(self.right, name):
                return None
            fields = unpack(row)
            if wanted and not all(term.fits(fields["labels"]) for term in wanted):
                return None
            if fits is not None and not fits(fields):
                return None
            return self.of_row(name, fields)

        start = None if after is None else self.prefix + after
        end = None if before is None else self.prefix + before
        found = self._reader.page(
            self.table, self.prefix + prefix, start, limit, consistency, make, end
        )
        return self._completed(found, consistency)

    def follow(self) -> LocalCopy[V]:
        """A local copy of all of them by name, which is kept right: for who reads the same rows all
        the time. What is in no row is left out, as in a stale read, and values of secrets."""
        return self.followers.follow(self, lambda value: value)

    def _completed(self, found: builtins.list[V], _: Consistency) -> builtins.list[V]:
        """What was found, with what is in no row."""
        return found

    def _selector(self, labels: Mapping[str, str] | str | None) -> tuple[Term, ...]:
        """What the labels of a row must fit; UsageError for a kind that has none."""
        if labels and "labels" not in self.value.__dataclass_fields__:
            raise UsageError(f"a {self.noun} has no labels")
        return terms_of(labels)

    def expectation(self, name: str, revision: int) -> Expectation:
        """A part of a transaction: the row must be at that revision; 0: it must not exist."""
        check_name(self.noun, name)
        check_expect(revision)
        return Expectation(self.table, self.prefix + self._id(name), revision)

    def _row(self, name: str, consistency: Consistency, actor: Actor) -> Fields:
        try:
            actor.check("read", self.right, name)
            fields = self._reader.find(self.table, self.prefix + self._id(name), consistency)
        except (AttributeError, TypeError, UnicodeEncodeError):
            # Looked at only now: reads come in great numbers.
            check_actor(actor)
            check_name(self.noun, name)
            raise
        if fields is None:
            fault = typed_fault(name)  # who copied it does not see why
            raise CommandRejected(
                "not_found",
                f"{self.noun} {name} does not exist",
                hint=None if fault is None else f"the name {fault}",
            )
        return fields

    def _id(self, name: str) -> str:
        """What a key has behind its prefix."""
        return name

    def name_of(self, key: str, row: bytes) -> str:
        """The name of the row under a key."""
        return key.removeprefix(self.prefix)

    def may_see(self, actor: Actor, key: str, row: bytes) -> bool:
        """Whether the actor may see the row in a list or a watch."""
        return actor.may_see(self.right, self.name_of(key, row))

    def of_bytes(self, key: str, row: bytes) -> V:
        """The value of a row as it is stored."""
        return self.of_row(self.name_of(key, row), unpack(row))

    def of_row(self, name: str, fields: Fields) -> V:
        """The value of a decoded row."""
        return value_of(self.value, {**fields, "name": name})


class Resource(Listed[V]):
    """Gets, lists and deletes the rows of one kind. Any thread."""

    deletion: ClassVar[type[Deletion | DeleteToken]]

    @writing
    def delete(
        self,
        name: str,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Drops the one of that name. CommandRejected not_found, and conflict while others need it
        or when it is not at revision `expect`."""
        self._check("delete", name, expect, actor)
        with self._named(name):
            return self._write(self.deletion(self._id(name), expect), actor, request_id)

    def delete_command(self, name: str, *, expect: int | None = None) -> Command:
        """The validated command, for submit and transactions."""
        check_name(self.noun, name)
        check_expect(expect)
        return self.deletion(self._id(name), expect)

    def _check(self, action: str, name: str, expect: int | None, actor: Actor) -> None:
        """What is checked first in every write: the right, so that nobody learns more than that."""
        check_right(actor, action, self.right, as_text(name))
        check_name(self.noun, name)
        check_expect(expect)

    @contextmanager
    def _named(self, name: str) -> Iterator[None]:
        """Puts the name into a refusal: the state knows a token by its accessor only."""
        try:
            yield
        except CommandRejected as error:
            told = error.message.replace(self._id(name), name)
            raise CommandRejected(error.reason, told, hint=error.hint) from error

    def _write(self, command: Command, actor: Actor, request_id: bytes | str | None) -> Written:
        return self._writer.write(command, actor, request_id)
