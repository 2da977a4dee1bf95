"""Local caches inside a node stay correct after writes and after their watch ends."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.cache import follower
from heroctl_core.errors import NodeFault, NotApplied, UsageError
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.watching.registry import Watches
from heroctl_core.state import events
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.watches import LONG_S


@pytest.fixture(autouse=True)
def close_watches(catalogue: Catalogue) -> Iterator[None]:
    yield
    catalogue.watches.close()


def test_cache_matches_the_list_for_every_kind(catalogue: Catalogue) -> None:
    catalogue.jobs.put("web", {"replicas": 1})
    catalogue.acl.put_policy("readers", [])
    catalogue.acl.put_token("ci", ["readers"])
    catalogue.acl.roles.put("admins", ["readers"])
    catalogue.nodes.put("machine", address="10.0.0.1:1")
    catalogue.secrets.put("password", b"fake")
    kinds = (
        *(catalogue.jobs, catalogue.secrets, catalogue.settings, catalogue.ingress),
        *(catalogue.nodes, catalogue.locks, catalogue.tasks),
        *(catalogue.acl.policies, catalogue.acl.roles, catalogue.acl.tokens),
    )
    copies = [kind.follow() for kind in kinds]
    catalogue.jobs.put("api", {"replicas": 2})
    catalogue.ingress.put("shop", host="a.example", path="/", job="api", port=80)
    catalogue.settings.put("limit", None)
    catalogue.acl.delete_token("ci")
    written = catalogue.jobs.delete("web")
    for kind, copy in zip(kinds, copies, strict=True):
        copy.wait(written.revision, LONG_S)
        assert len(copy) == len(copy.values()) == len(kind.list())
        assert dict(copy) == {value.name: value for value in kind.list()}
    assert copies[0]["api"].spec == {"replicas": 2}
    assert "web" not in copies[0]
    assert len(copies[0]) == 1


def test_extension_cache_holds_bytes(catalogue: Catalogue) -> None:
    flags = catalogue.extensions["flags"]
    flags.call(b"dark=on")
    with flags.follow() as copy:
        copy.wait(flags.call(b"beta=off").revision)
        assert dict(copy) == {"dark": b"on", "beta": b"off"}
        copy.wait(flags.call(b"dark=").revision)
        assert dict(copy) == {"beta": b"off"}


def restore(catalogue: Catalogue, replicator: InMemoryReplicator) -> None:
    """Simulate a restore that replaces the state."""
    catalogue.jobs.put("lost", {})
    rows = [row for row in catalogue.view().rows() if row[1] != "lost"]
    machine = replicator.machine
    replicator.call(lambda: machine.load(rows, revision=90, epoch=2, time_ms=1)).result(LONG_S)


def compact(catalogue: Catalogue, replicator: InMemoryReplicator) -> None:
    """Simulate installing a Raft snapshot from the leader."""
    catalogue.jobs.put("new", {})
    rows = list(catalogue.view().rows())
    machine = replicator.machine
    state = {"revision": machine.revision, "epoch": machine.epoch, "time_ms": machine.time_ms}
    replicator.call(lambda: machine.load(rows, **state)).result(LONG_S)


def flood(catalogue: Catalogue, _: InMemoryReplicator) -> None:
    """Write more changes than a watch queue holds."""
    for number in range(5):
        parts = [catalogue.jobs.put_command(f"job-{number}-{n}", {}) for n in range(20)]
        catalogue.transaction(parts)


@pytest.mark.parametrize("disruption", [restore, compact, flood])
def test_cache_recovers_transparently_when_its_watch_ends(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    monkeypatch: pytest.MonkeyPatch,
    disruption: Callable[[Catalogue, InMemoryReplicator], None],
) -> None:
    monkeypatch.setattr(limits, "WATCH_QUEUE", 10)
    monkeypatch.setattr(limits, "WATCH_EVENTS", 30)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 10)
    catalogue.jobs.put("web", {})
    with catalogue.jobs.follow() as copy:
        disruption(catalogue, replicator)
        copy.wait(catalogue.jobs.put("last", {}).revision, LONG_S)
        assert sorted(copy.values(), key=lambda job: job.name) == catalogue.jobs.list()


def test_cache_loads_despite_many_concurrent_writes(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reading a million rows takes seconds, which is long enough to overflow the watch queue."""
    read = Watches.rows

    def read_rows_under_load(*args: Any, **kwargs: Any) -> Any:
        cursor, rows = read(*args, **kwargs)

        def yield_rows_then_write() -> Iterator[Any]:
            yield from rows
            for number in range(20):
                catalogue.jobs.put("web", {"replicas": number})
            with catalogue.watches.open("jobs/"):
                """Opening a watch dispatches the pending changes to all watches."""

        return cursor, yield_rows_then_write()

    monkeypatch.setattr(limits, "WATCH_QUEUE", 10)
    monkeypatch.setattr(follower, "INITIAL_LOAD_TIMEOUT_S", 0.5)
    monkeypatch.setattr(Watches, "rows", read_rows_under_load)
    with catalogue.jobs.follow() as copy:
        copy.wait(20, LONG_S)
        assert copy["web"].spec == {"replicas": 19}


def test_cache_reports_its_age_without_a_quorum(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    catalogue.jobs.put("web", {})
    with catalogue.jobs.follow() as copy:
        assert copy.age_s < LONG_S
    replicator.go_read_only()
    clock.advance(3600)
    with catalogue.jobs.follow() as copy:
        with pytest.raises(NotApplied, match="is at revision 1, not yet at 2, after"):
            copy.wait(2, 0.01)
        assert copy.age_s >= 3600
        assert copy["web"].spec == {}


def test_closed_cache_raises_instead_of_serving_old_rows(catalogue: Catalogue) -> None:
    copy = catalogue.jobs.follow()
    other = catalogue.jobs.follow()
    copy.close()
    copy.close()
    with pytest.raises(UsageError, match="this job cache is closed"):
        len(copy)
    catalogue.watches.close()
    with pytest.raises(UsageError, match="the control plane of this local copy is closed"):
        other.wait(1, LONG_S)
    with pytest.raises(UsageError, match="the control plane of this local copy is closed"):
        catalogue.jobs.follow()


def test_cache_keeps_its_rows_after_a_node_fault(catalogue: Catalogue) -> None:
    """A service continues with its last settings when the node's disk is full."""
    catalogue.settings.put("limit", 5)
    with catalogue.settings.follow() as copy:
        catalogue.watches.close(NodeFault("the disk is full"))
        assert copy["limit"].value == 5
