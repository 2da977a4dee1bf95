"""Base classes that provide get, list and delete for every type of named resource.

A subclass adds its own `put`, and a value class whose fields have the same names as the row's.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain, islice
from typing import ClassVar, Generic, overload

from ...base.codec import unpack
from ...base.coroutines import evaluate_filter_result
from ...base.kinds import KINDS
from ...base.quoting import as_text
from ...base.service import Service
from ...base.text import find_character_error
from ...base.threads.cancellation import iter_cancellable
from ...cache.blocking_cache import LocalCopy
from ...errors import CommandRejected, NotFound, UsageError
from ...state.acl_commands import DeleteToken
from ...state.commands import Command, Deletion, Expectation
from ...state.view import View
from ...values.rows import Written
from ...values.value import NO_DEFAULT, D, V, build_row_value
from ..access_control.authorization import OPERATOR, Actor, check_actor_type
from ..access_control.command_permissions import check_write_permission
from ..access_control.visibility import narrow_prefix, sees_all_under
from ..reads import (
    LOCAL,
    Consistency,
    Fields,
    StateReader,
    StoredRow,
    check_list_permission,
    check_type,
    document_read,
    validate_page_arguments,
)
from ..values import check_name, validate_expected_revision
from ..watching.cache_source import LocalCacheFactory
from ..writes import CommandWriter, document_write
from .selectors import SelectorTerm, parse_selector


class ReadOnlyResource(Service, Generic[V]):
    """Read access to the resources of one type. Thread-safe."""

    _noun: ClassVar[str]  # For example "job", as in "job web does not exist".
    _right: ClassVar[str]  # The resource type in policy rules.
    _table: ClassVar[str]
    _collection: ClassVar[str]  # The table's public name, as in jobs/web.
    _prefix: ClassVar[str] = ""  # The prefix of this type's keys in the table.
    _keyed_by_name: ClassVar[bool] = True
    _value: type[V]
    _followers: LocalCacheFactory  # Set by the catalogue.

    def __init_subclass__(cls, kind: str | None = None) -> None:
        """Set the subclass's table, key prefix and names from the declaration of `kind`."""
        super().__init_subclass__()
        if kind is not None:
            declared = KINDS[kind]
            cls._noun = kind
            cls._right = declared.resource
            cls._table = declared.table
            cls._collection = declared.collection
            cls._prefix = declared.prefix

    def __init__(self, writer: CommandWriter, reader: StateReader) -> None:
        self._writer = writer
        self._reader = reader

    @overload
    def get(self, name: str, *, consistency: Consistency = ..., actor: Actor = ...) -> V: ...
    @overload
    def get(
        self, name: str, *, default: D, consistency: Consistency = ..., actor: Actor = ...
    ) -> V | D: ...
    @document_read
    def get(
        self,
        name: str,
        *,
        default: D = NO_DEFAULT,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> V | D:
        """Return the resource with the given name.

        Args:
            name: The name of the resource.
            default: The result if it does not exist, instead of raising NotFound.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.

        Raises:
            NotFound: It does not exist, and there is no `default`.
        """
        try:
            resource = self._build_value(name, self._read_row(name, consistency, actor))
            return self._add_unstored_fields([resource], consistency)[0]
        except NotFound:
            if default is NO_DEFAULT:
                raise
            return default

    @document_read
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
        """Return the resources that the actor may see, sorted by name.

        Args:
            prefix: Return only names that start with this prefix.
            labels: Labels that must all match, or a selector such as `team in (shop, web), tier !=
                db`.
            limit: The maximum number of results, or None for all.
            after: Return only names that sort after this one.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.
        """
        return self.page(
            prefix, labels=labels, limit=limit, after=after, consistency=consistency, actor=actor
        )

    @document_read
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
        """Return one page of resources, sorted by name, with backward paging and a custom filter.

        Args:
            prefix: Return only names that start with this prefix.
            labels: Labels that must all match, or a selector such as `team in (shop, web), tier !=
                db`.
            limit: The maximum number of results, or None for all.
            after: Return only names that sort after this one.
            before: Return the last results that sort before this name.
            fits: A filter that receives the fields of each row and returns whether to include it.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.
        """
        validate_page_arguments(prefix, after, limit)
        check_type("before", before, str | None)
        if actor is not OPERATOR and consistency == "linearizable":
            actor = self._writer.confirm_actor(actor, is_read=True)
        rows = self._select(prefix, labels, fits, consistency, actor, after, before)
        resources = [self._build_value(name, unpack(row)) for name, row in islice(rows, limit)]
        if before is not None:
            resources.reverse()
        return self._add_unstored_fields(resources, consistency)

    def _select(
        self,
        prefix: str,
        labels: Mapping[str, str] | str | None,
        fits: Callable[[Fields], bool] | None,
        consistency: Consistency,
        actor: Actor,
        after: str | None,
        before: str | None,
        contains: str = "",
    ) -> Iterator[StoredRow]:
        """Return the matching rows that the actor may see, by name, and backward with `before`."""
        check_list_permission(actor, self._right, prefix)
        terms = self._parse_selector(labels)
        is_all_visible = sees_all_under(actor, self._right, prefix)
        prefixes = [prefix] if is_all_visible else narrow_prefix(actor, self._right, prefix)
        view = self._reader.view(consistency)
        ranges = prefixes if before is None else reversed(prefixes)
        rows = iter_cancellable(
            chain.from_iterable(self._iter_range(view, each, after, before) for each in ranges)
        )
        if text := contains.casefold():
            rows = (row for row in rows if text in row[0].casefold())
        if not is_all_visible:
            rows = (row for row in rows if actor.may_see(self._right, row[0]))

        def matches(row: StoredRow) -> bool:
            fields = {**unpack(row[1]), "name": row[0]}
            if not all(term.matches(fields["labels"]) for term in terms):
                return False
            return fits is None or evaluate_filter_result("fits", fits(fields))

        return filter(matches, rows) if terms or fits is not None else rows

    def _iter_range(
        self, view: View, prefix: str, after: str | None, before: str | None
    ) -> Iterator[StoredRow]:
        """Return all rows in a range of names, in the order of `_select`."""
        start = None if after is None else self._prefix + after
        end = None if before is None else self._prefix + before
        return self._name_rows(view.by_name(self._table, self._prefix + prefix, start, end))

    def _peek(
        self, prefix: str, after: str | None, limit: int, actor: Actor
    ) -> tuple[builtins.list[StoredRow], int] | None:
        """Return the rows of a short, stale list and their total, or None if that could block."""
        if not (self._keyed_by_name and sees_all_under(actor, self._right, prefix)):
            return None
        start = None if after is None else self._prefix + after
        peeked = self._reader.peek_range(self._table, self._prefix + prefix, start, limit)
        return peeked and ([*self._name_rows(iter(peeked[0]))], peeked[1])

    def _name_rows(self, rows: Iterator[StoredRow]) -> Iterator[StoredRow]:
        prefix = self._prefix
        return ((key.removeprefix(prefix), row) for key, row in rows) if prefix else rows

    def follow(
        self, prefix: str = "", *, on_change: Callable[[str, V | None], object] | None = None
    ) -> LocalCopy[V]:
        """Return a local cache of all resources by name, which is updated in the background.

        Use it for resources that are read constantly. It omits secret values and, like a stale
        read, the fields that are not stored in rows. This blocks until the rows have been loaded.
        Close the cache when you are done.

        Args:
            prefix: Include only the names that start with this prefix.
            on_change: A function that receives the name and the new value, or None for a deletion,
                of each later change. It runs on the cache's thread and delays further updates.
        """
        return self._followers.follow(self, lambda value: value, prefix, on_change)

    def _list_local_rows(self, prefix: str = "") -> builtins.list[V]:
        """Return this node's resources, even if it is missing its state, for its services."""
        rows = self._reader.select(self._table, LOCAL, self._prefix + prefix)
        return [self._decode_row(key, row) for key, row in rows]

    def _add_unstored_fields(self, resources: builtins.list[V], _: Consistency) -> builtins.list[V]:
        """Add the fields that are not stored in rows. By default there are none."""
        return resources

    def _parse_selector(self, labels: Mapping[str, str] | str | None) -> tuple[SelectorTerm, ...]:
        """Parse a label selector. Raise UsageError if this resource type has no labels."""
        if labels and "labels" not in self._value.__dataclass_fields__:
            raise UsageError(f"a {self._noun} has no labels")
        return parse_selector(labels)

    def expectation(self, name: str, revision: int) -> Expectation:
        """Build a precondition on a resource's revision, for use in `transaction`.

        Args:
            name: The name of the resource.
            revision: The revision that it must have, or 0 if it must not exist.

        Returns:
            The precondition. It is checked only when the transaction is applied.

        Raises:
            Invalid: An argument is not valid.
        """
        check_name(self._noun, name)
        validate_expected_revision(revision)
        return Expectation(self._table, self._prefix + self._to_row_id(name), revision)

    def _read_row(self, name: str, consistency: Consistency, actor: Actor) -> Fields:
        if actor is not OPERATOR and consistency == "linearizable":
            actor = self._writer.confirm_actor(actor, is_read=True)
        try:
            actor.check("read", self._right, name)
            fields = self._reader.find(
                self._table, self._prefix + self._to_row_id(name), consistency
            )
        except (AttributeError, KeyError, TypeError, UnicodeEncodeError):
            # Reads are a hot path, so the arguments are validated only after a failure.
            check_actor_type(actor)
            check_name(self._noun, name)
            raise
        if fields is None:
            problem = find_character_error(name)  # A copied name may contain invisible characters.
            raise CommandRejected(
                "not_found",
                f"{self._noun} {name} does not exist",
                hint=None if problem is None else f"the name {problem}",
            )
        return fields

    def _to_row_id(self, name: str) -> str:
        """Return the part of a row's key that follows the prefix."""
        return name

    def _get_row_name(self, key: str, row: bytes) -> str:
        """Return the name of the resource that is stored as `row` under `key`."""
        return key.removeprefix(self._prefix)

    def _may_see(self, actor: Actor, key: str, row: bytes) -> bool:
        """Return whether `actor` may see the stored `row` under `key` in a list or a watch."""
        return actor.may_see(self._right, self._get_row_name(key, row))

    def _decode_row(self, key: str, row: bytes) -> V:
        """Decode the stored `row` under `key` into a resource."""
        return self._build_value(self._get_row_name(key, row), unpack(row))

    def _build_value(self, name: str, fields: Fields) -> V:
        """Build the resource called `name` from the decoded `fields` of its row."""
        return build_row_value(self._value, {**fields, "name": name})


class Resource(ReadOnlyResource[V]):
    """Get, list and delete for the resources of one type. Thread-safe."""

    _deletion: ClassVar[type[Deletion | DeleteToken]]

    @document_write
    def delete(
        self,
        name: str,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Delete the resource with the given name.

        Args:
            name: The name of the resource.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.

        Raises:
            NotFound: It does not exist.
            Conflict: It is in use or not at revision `expect`.
        """
        self._authorize_and_validate_write("delete", name, expect, actor)
        with self._use_name_in_errors(name):
            return self._write(self._deletion(self._to_row_id(name), expect), actor, request_id)

    def delete_command(self, name: str, *, expect: int | None = None) -> Command:
        """Build the command that deletes a resource, for `submit` or `transaction`.

        Args:
            name: The name of the resource.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_name(self._noun, name)
        validate_expected_revision(expect)
        return self._deletion(self._to_row_id(name), expect)

    def _authorize_and_validate_write(
        self, action: str, name: str, expect: int | None, actor: Actor
    ) -> None:
        """Check the permission before the arguments, so that a denied caller learns nothing."""
        check_write_permission(actor, action, self._right, as_text(name))
        check_name(self._noun, name)
        validate_expected_revision(expect)

    @contextmanager
    def _use_name_in_errors(self, name: str) -> Iterator[None]:
        """Rewrite errors raised in the `with` block to show the name instead of the row id.

        The two differ only for tokens, which the state machine knows by their public id.
        """
        try:
            yield
        except CommandRejected as error:
            message = error.message.replace(self._to_row_id(name), name)
            raise CommandRejected(error.reason, message, hint=error.hint) from error

    def _write(self, command: Command, actor: Actor, request_id: bytes | str | None) -> Written:
        return self._writer.write(command, actor, request_id)
