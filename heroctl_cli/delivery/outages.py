"""Read a program's values during an outage: wait, accept stale values, or keep lost ones."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection
from functools import wraps
from typing import Any, Final, TypeVar

import click

from heroctl_core import Client
from heroctl_core.base.formatting import format_age
from heroctl_core.client.typed_api import fetch_cluster_id
from heroctl_core.errors import HeroctlError, NoLeader, NotApplied, ReadOnly, Unreachable

from ..cluster import connection
from ..terminal import output
from .selection import Selector, SelectorIndex, StoredValue, read_stale_values, read_values

F = TypeVar("F", bound=Callable[..., Any])

_DEFAULT_WAIT_S: Final = 30.0
_RETRY_DELAY_S: Final = 0.5


class FirstReader:
    """The reader of the values with which a program starts.

    Later reads are never stale, because they could replace the program's values with older ones.
    """

    def __init__(self, addr: str | None, wait_s: float | None, *, allow_stale: bool) -> None:
        self.open_client: Callable[[], Client] = connection.build_client_factory(addr)
        self._allow_stale = allow_stale
        self._is_stale = False
        # A wrong address fails immediately, unless the user has asked to wait.
        self._waits_for_node = wait_s is not None
        self._values: list[StoredValue] = []
        self._wait_s = (0 if allow_stale else _DEFAULT_WAIT_S) if wait_s is None else wait_s

    def read(self, selectors: Collection[Selector]) -> list[StoredValue]:
        """Return the selected values, all from one revision."""
        self._values = self._read_current_or_stale(selectors)
        return self._values

    def find_cluster_id(self) -> str | None:
        try:
            with self.open_client() as client:
                return fetch_cluster_id(client)
        except HeroctlError:
            return None

    def follow(self) -> LaterReader:
        """Return the reader for the updates of the values that were read last."""
        return LaterReader(self.open_client, self._values)

    def _read_current_or_stale(self, selectors: Collection[Selector]) -> list[StoredValue]:
        if self._is_stale:  # A template reads several times, and the user has been warned.
            with self.open_client() as client:
                return read_stale_values(client, selectors)[0]
        try:
            return self._wait_for_quorum(selectors)
        except (NoLeader, ReadOnly) as error:
            if not self._allow_stale:
                error.hint = "wait longer with --wait, or use this node's values with --allow-stale"
                raise
            with self.open_client() as client:
                values, age_s = read_stale_values(client, selectors)
            output.warn(
                f"using stale values, up to {format_age(math.ceil(age_s))} old: {error.message}"
            )
            self._is_stale = True
            return values

    def _wait_for_quorum(self, selectors: Collection[Selector]) -> list[StoredValue]:
        deadline_s = time.monotonic() + self._wait_s
        has_reported = False
        while True:
            try:
                with self.open_client() as client:
                    return read_values(client, selectors)
            except HeroctlError as error:
                is_starting = self._waits_for_node and isinstance(error, Unreachable)
                may_end = is_starting or isinstance(error, NoLeader | ReadOnly)
                if not may_end or time.monotonic() >= deadline_s:
                    raise
                if not has_reported:
                    output.print_notice(f"waiting up to {self._wait_s:g} s: {error.message}")
                has_reported = True
            time.sleep(_RETRY_DELAY_S)


class LaterReader:
    """The reader that keeps a running program's values current.

    A node that lost its data may return as a new, empty cluster. A value that is missing there was
    lost rather than deleted, so reads fail until it is back or a backup has been restored.

    Attributes:
        cluster_id: The cluster from which the latest values came.
    """

    def __init__(self, open_client: Callable[[], Client], values: list[StoredValue]) -> None:
        self._open_client = open_client
        with open_client() as client:
            self.cluster_id = fetch_cluster_id(client)
        self._seen_in = {(value.kind, value.name): self.cluster_id for value in values}

    def read(self, selectors: Collection[Selector]) -> list[StoredValue]:
        """Return the selected values from one revision, or raise NotApplied if some were lost."""
        with self._open_client() as client:
            cluster_id = fetch_cluster_id(client)
            is_restored = client.restored_revision() > 0
            values = read_values(client, selectors)
            if fetch_cluster_id(client) != cluster_id:
                raise NotApplied("the node became a new cluster while the values were being read")
        present = {(value.kind, value.name): cluster_id for value in values}
        absent = self._seen_in.keys() - present.keys()
        index = SelectorIndex(selectors)
        missing = [key for key in absent if index.find(*key)]
        if not is_restored and any(self._seen_in[key] != cluster_id for key in missing):
            raise NotApplied(
                "the node belongs to a new cluster that lacks some of the values: restore a "
                "backup, put them again, or restart this command to do without them"
            )
        for key in missing:
            del self._seen_in[key]
        self._seen_in |= present
        self.cluster_id = cluster_id
        return values


def add_outage_options(function: F) -> F:
    """Add --wait and --allow-stale, and pass them together with --addr as `reader`."""

    @click.option(
        "--wait", type=click.FloatRange(0, 86_400), metavar="SECONDS",
        help="How long to wait for a node and a quorum. By default, a node must respond at once, "
        f"and a quorum within {_DEFAULT_WAIT_S:g} s.",
    )  # fmt: skip
    @click.option(
        "--allow-stale", is_flag=True,
        help="Without a quorum, start with one node's values, which may be out of date.",
    )  # fmt: skip
    @wraps(function)
    def call_with_reader(
        *, addr: str | None, wait: float | None, allow_stale: bool, **given: Any
    ) -> Any:
        return function(reader=FirstReader(addr, wait, allow_stale=allow_stale), **given)

    return call_with_reader  # type: ignore[return-value]
