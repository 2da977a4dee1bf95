"""A row that cannot be decoded fails the reads that include it, and no others."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pytest

from heroctl_core import Conflict, HeroctlError, Invalid, Refusal, TypedExtension
from tests.harness.in_memory.replicas import Replicas


@dataclass
class Tenant:
    seats: int

    def __post_init__(self) -> None:
        assert self.seats >= 0  # A class may raise any exception.


@pytest.fixture
def replicas() -> Iterator[Replicas]:
    with closing(Replicas()) as replicas:
        replicas.store(ann={"seats": 1}, bob={"seats": -1})
        yield replicas


def test_cache_starts_with_such_a_row_and_is_healed_by_its_deletion(replicas: Replicas) -> None:
    table = replicas.bind(TypedExtension("t", lambda *_: {"bob": None}, row_type=Tenant))
    with table.follow() as cache:
        assert (cache["ann"], sorted(cache), "bob" in cache) == (Tenant(1), ["ann", "bob"], True)
        for read in (cache.items, cache.values, lambda: dict(cache), lambda: cache.get("bob")):
            with pytest.raises(HeroctlError, match="ext-t/bob cannot be decoded: AssertionError"):
                read()
        cache.wait(table.call(None).revision)
        assert dict(cache.items()) == {"ann": Tenant(1)}


def test_apply_fails_with_the_name_of_the_row_only_if_it_reads_it(replicas: Replicas) -> None:
    replicas.change(Tenant, lambda rows: {"eve": rows["ann"]})
    with pytest.raises(Invalid, match="row bob cannot be decoded: AssertionError"):
        replicas.change(Tenant, lambda rows: {"eve": rows.get("bob")})


def delete_bob(rows: Any) -> Any:
    return {"bob": None} if "bob" in rows else Refusal("not_found", "no such tenant")


def test_apply_can_check_that_the_row_exists_before_it_deletes_it(replicas: Replicas) -> None:
    replicas.change(Tenant, delete_bob)
    assert replicas.read(Tenant) == {"ann": Tenant(1)}


def test_command_of_an_older_version_cannot_check_for_a_newer_row(replicas: Replicas) -> None:
    first = TypedExtension("t", lambda rows, *_: delete_bob(rows))
    replicas.change(Any, lambda _: {"bob": 1}, version=2, previous=first, upgrade=lambda n, _: n)
    with pytest.raises(Conflict, match="wrote this row"):
        first.bind(replicas.nodes[-1]).call(None)
