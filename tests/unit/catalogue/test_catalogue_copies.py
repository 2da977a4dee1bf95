"""Local copies in a node: right after each write, and again after all that ends a watch."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from watching import LONG_S

from heroctl_core import limits
from heroctl_core.cache import follower
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.watching.registry import Watches
from heroctl_core.errors import NodeFault, NotApplied, UsageError
from heroctl_core.state import events
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator


@pytest.fixture(autouse=True)
def closed(catalogue: Catalogue) -> Iterator[None]:
    yield
    catalogue.watches.close()


def test_a_copy_is_what_a_list_gives(catalogue: Catalogue) -> None:
    """What was there, what is written later and what is deleted; of every kind that has names."""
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


def test_an_extensions_rows_are_bytes(catalogue: Catalogue) -> None:
    """As `get` gives them."""
    flags = catalogue.extensions["flags"]
    flags.call(b"dark=on")
    with flags.follow() as copy:
        copy.wait(flags.call(b"beta=off").revision)
        assert dict(copy) == {"dark": b"on", "beta": b"off"}
        copy.wait(flags.call(b"dark=").revision)
        assert dict(copy) == {"beta": b"off"}


def restore(catalogue: Catalogue, replicator: InMemoryReplicator) -> None:
    """Another state takes the place of this one."""
    catalogue.jobs.put("lost", {})
    rows = [row for row in catalogue.view().rows() if row[1] != "lost"]
    machine = replicator.machine
    replicator.call(lambda: machine.load(rows, revision=90, epoch=2, time_ms=1)).result(LONG_S)


def compact(catalogue: Catalogue, replicator: InMemoryReplicator) -> None:
    """A snapshot of the leader came, in place of what this node lacks."""
    catalogue.jobs.put("new", {})
    rows = list(catalogue.view().rows())
    machine = replicator.machine
    state = {"revision": machine.revision, "epoch": machine.epoch, "time_ms": machine.time_ms}
    replicator.call(lambda: machine.load(rows, **state)).result(LONG_S)


def flood(catalogue: Catalogue, _: InMemoryReplicator) -> None:
    """More comes at once than waits for one watcher."""
    for number in range(5):
        parts = [catalogue.jobs.put_command(f"job-{number}-{n}", {}) for n in range(20)]
        catalogue.transaction(parts)


@pytest.mark.parametrize("happens", [restore, compact, flood])
def test_a_copy_is_right_after_its_watch_ended(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    monkeypatch: pytest.MonkeyPatch,
    happens: Callable[[Catalogue, InMemoryReplicator], None],
) -> None:
    """Without a word to who reads it."""
    monkeypatch.setattr(limits, "WATCH_QUEUE", 10)
    monkeypatch.setattr(limits, "WATCH_EVENTS", 30)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 10)
    catalogue.jobs.put("web", {})
    with catalogue.jobs.follow() as copy:
        happens(catalogue, replicator)
        copy.wait(catalogue.jobs.put("last", {}).revision, LONG_S)
        assert sorted(copy.values(), key=lambda job: job.name) == catalogue.jobs.list()


def test_a_copy_begins_however_much_is_written_meanwhile(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To read a million rows takes seconds, in which more changes come than may wait."""
    read = Watches.rows

    def busy(*args: Any, **kwargs: Any) -> Any:
        cursor, rows = read(*args, **kwargs)

        def told() -> Iterator[Any]:
            yield from rows
            for number in range(20):
                catalogue.jobs.put("web", {"replicas": number})
            with catalogue.watches.open("jobs/"):
                """Now every watch has been given them."""

        return cursor, told()

    monkeypatch.setattr(limits, "WATCH_QUEUE", 10)
    monkeypatch.setattr(follower, "INITIAL_LOAD_TIMEOUT_S", 0.5)
    monkeypatch.setattr(Watches, "rows", busy)
    with catalogue.jobs.follow() as copy:
        copy.wait(20, LONG_S)
        assert copy["web"].spec == {"replicas": 19}


def test_it_says_how_old_it_is(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    """One that begins without a quorum, too; `wait` says that nothing came."""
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


def test_a_closed_copy_says_so(catalogue: Catalogue) -> None:
    """Old rows would look like new ones."""
    copy, other = catalogue.jobs.follow(), catalogue.jobs.follow()
    copy.close()
    copy.close()
    with pytest.raises(UsageError, match="this job cache is closed"):
        len(copy)
    catalogue.watches.close()
    with pytest.raises(UsageError, match="the control plane of this local copy is closed"):
        other.wait(1, LONG_S)
    with pytest.raises(UsageError, match="the control plane of this local copy is closed"):
        catalogue.jobs.follow()


def test_a_fault_of_the_node_leaves_the_rows(catalogue: Catalogue) -> None:
    """A service goes on with the settings that it has when a disk is full."""
    catalogue.settings.put("limit", 5)
    with catalogue.settings.follow() as copy:
        catalogue.watches.close(NodeFault("the disk is full"))
        assert copy["limit"].value == 5
