"""Watching: everything in order, from any cursor that is still known; nobody waits for anybody."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from queue import Queue

import pytest
from watching import LONG_S, actor, settled, taken

from heroctl_core import limits
from heroctl_core.catalogue.access_control.authorization import Rule
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.resources.jobs import Job
from heroctl_core.catalogue.resources.secrets import Secret
from heroctl_core.catalogue.watching.watch import Watch, parse_cursor
from heroctl_core.errors import (
    CommandRejected,
    Compacted,
    EpochChanged,
    HeroctlError,
    NodeFault,
    RightsChanged,
    WatchEnded,
)
from heroctl_core.state import events
from tests.harness.replicator import InMemoryReplicator


@pytest.fixture(autouse=True)
def closed(catalogue: Catalogue) -> Iterator[None]:
    yield
    catalogue.watches.close()


def test_puts_and_deletions_come_in_order(catalogue: Catalogue) -> None:
    """With the value of that moment, the last one of what is gone; the cursor is that of the
    change."""
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {"replicas": 1})
        catalogue.jobs.put("web", {"replicas": 2})
        catalogue.secrets.put("other-kind", b"x")
        catalogue.jobs.delete("web")
        changes = taken(watch, 3)
    assert [(c.action, c.kind, c.name, c.revision) for c in changes] == [
        ("put", "job", "web", 1),
        ("put", "job", "web", 2),
        ("delete", "job", "web", 4),
    ]
    values = [c.value for c in changes if isinstance(c.value, Job)]
    assert [value.spec["replicas"] for value in values] == [1, 2, 2]
    assert [c.cursor for c in changes] == ["1.1", "1.2", "1.4"]
    assert changes[1].to_json()["value"]["spec"] == {"replicas": 2}


@pytest.mark.parametrize(
    ("prefix", "expected"),
    [
        ("", ["job web", "job worker", "secret web", "policy web", "token web", "node web"]),
        ("jobs/", ["job web", "job worker"]),
        ("jobs/wo", ["job worker"]),
        ("jobs/web", ["job web"]),
        ("secrets/", ["secret web"]),
        ("policies/", ["policy web"]),
        ("tokens/", ["token web"]),
        ("nodes/w", ["node web"]),
        ("ingress/", []),
    ],
)
def test_a_prefix_narrows(catalogue: Catalogue, prefix: str, expected: list[str]) -> None:
    """A kind, or the begin of names of a kind."""
    with catalogue.watches.open(prefix) as watch:
        catalogue.jobs.put("web", {})
        catalogue.jobs.put("worker", {})
        catalogue.secrets.put("web", b"x")
        catalogue.acl.put_policy("web", [])
        catalogue.acl.put_token("web", ["web"])
        catalogue.nodes.put("web", address="10.0.0.1:1")
        settled(catalogue)
        found = [f"{c.kind} {c.name}" for c in watch.take() if c.name != "settled"]
    assert found == expected


@pytest.mark.parametrize("prefix", ["jobs", "metrics/", "keyring/", "/", "job/web", "*"])
def test_what_cannot_be_watched_is_an_error_that_says_what_can(
    catalogue: Catalogue, prefix: str
) -> None:
    """A typing mistake does not give a watch that stays silent for ever."""
    with pytest.raises(CommandRejected, match='allowed: "", "jobs/"') as caught:
        catalogue.watches.open(prefix)
    assert caught.value.reason == "invalid"


def test_each_watcher_has_values_of_its_own(catalogue: Catalogue) -> None:
    """A program that fills in a spec must not change what others hear, or their copies."""
    with catalogue.watches.open("jobs/") as one, catalogue.watches.open("jobs/") as other:
        catalogue.jobs.put("web", {"env": {}})
        taken(one, 1)[0].value.spec["env"]["mine"] = True
        assert taken(other, 1)[0].value.spec == {"env": {}}


def test_a_secret_is_watched_without_its_value(catalogue: Catalogue) -> None:
    """Neither in the value nor in what is shown."""
    with catalogue.watches.open("secrets/") as watch:
        catalogue.secrets.put("db", b"fake-password", metadata={"owner": "ops"})
        [change] = taken(watch, 1)
    assert isinstance(change.value, Secret)
    assert change.value.value is None
    assert change.value.metadata == {"owner": "ops"}
    assert "fake" not in repr(change)
    assert "sealed" not in str(change.to_json())


def test_a_watcher_goes_on_where_it_was(catalogue: Catalogue) -> None:
    """With the cursor of a change, or of the watch: nothing twice, nothing missed."""
    with catalogue.watches.open("jobs/") as watch:
        for number in range(5):
            catalogue.jobs.put(f"job-{number}", {})
        third = taken(watch, 5)[2]
        settled(catalogue)
        end = watch.cursor
    catalogue.jobs.put("later", {})
    with catalogue.watches.open("jobs/", since=third.cursor) as again:
        assert [c.name for c in taken(again, 3)] == ["job-3", "job-4", "later"]
    with catalogue.watches.open("jobs/", since=end) as again:
        assert [c.name for c in taken(again, 1)] == ["later"]
    with catalogue.watches.open("jobs/", since="1.0") as again:
        assert len(taken(again, 6)) == 6


def test_the_cursor_moves_past_what_does_not_concern_the_watch(catalogue: Catalogue) -> None:
    """Or a quiet watcher would find its cursor forgotten."""
    with catalogue.watches.open("ingress/") as watch:
        catalogue.jobs.put("web", {})
        settled(catalogue)
        assert parse_cursor(watch.cursor) == (1, 2)
        assert watch.take() == []


def test_a_cursor_ahead_of_this_node_waits_for_it(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It came from a node that had applied more: what it has seen does not come again."""
    barrier = replicator.read_barrier

    def lagging() -> Future[int]:
        for name in ("seen-1", "seen-2"):
            catalogue.jobs.put(name, {})
        return barrier()

    monkeypatch.setattr(replicator, "read_barrier", lagging)
    with catalogue.watches.open("jobs/", since="1.2") as watch:
        catalogue.jobs.put("new", {})
        assert [c.name for c in taken(watch, 1)] == ["new"]


def test_a_cursor_from_the_future_is_refused(catalogue: Catalogue) -> None:
    """No node has been there: its watcher would wait for ever, and see nothing."""
    catalogue.jobs.put("web", {})
    with pytest.raises(CommandRejected, match=r"cursor 1\.99999: the state is at revision 1"):
        catalogue.watches.open("jobs/", since="1.99999")


@pytest.mark.parametrize(
    "cursor", ["", "7", "1.x", "1.2.3", "-1.2", "1.-2", "²1.2", "1." + "9" * 40]
)
def test_a_cursor_that_is_none_is_refused(catalogue: Catalogue, cursor: str) -> None:
    """With what it should be."""
    with pytest.raises(CommandRejected, match=r"EPOCH\.REVISION"):
        catalogue.watches.open("jobs/", since=cursor)


def test_what_is_forgotten_is_said(catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch) -> None:
    """A cursor below the oldest event: the watcher must list again."""
    monkeypatch.setattr(limits, "WATCH_EVENTS", 10)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 5)
    for number in range(40):
        catalogue.jobs.put(f"job-{number}", {})
    with pytest.raises(Compacted, match="after revision 1 are no longer available") as caught:
        catalogue.watches.open("jobs/", since="1.1")
    assert "list" in str(caught.value.hint)
    with catalogue.watches.open("jobs/", since="1.38") as watch:
        assert [c.name for c in taken(watch, 2)] == ["job-38", "job-39"]


def test_a_restore_ends_watches_by_the_epoch(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """Those that run, and those that come back with an old cursor."""
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {})
        cursor = taken(watch, 1)[0].cursor
        machine = replicator.machine
        replicator.call(lambda: machine.load([], revision=90, epoch=2, time_ms=1)).result()
        assert watch.wait(LONG_S)
        with pytest.raises(EpochChanged, match="epoch 1, but the current epoch is 2"):
            watch.take()
    with pytest.raises(EpochChanged):
        catalogue.watches.open("jobs/", since=cursor)
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {})
        assert taken(watch, 1)[0].cursor == "2.91"


def test_a_cursor_of_an_epoch_that_this_node_has_yet_to_reach_goes_on(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """It was restored, but here that is not applied yet: the watcher need not begin anew."""
    replicator.machine.load([], revision=90, epoch=2, time_ms=1)
    replicator.fall_behind()
    with catalogue.watches.open("jobs/", since="2.90") as watch:
        catalogue.jobs.put("web", {})
        assert taken(watch, 1)[0].cursor == "2.91"


def test_a_snapshot_from_the_leader_ends_watches(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """The epoch is the same, but nobody here knows what changed in between."""
    with catalogue.watches.open("jobs/") as watch:
        machine = replicator.machine
        replicator.call(lambda: machine.load([], revision=90, epoch=1, time_ms=1)).result()
        assert watch.wait(LONG_S)
        with pytest.raises(Compacted, match="the oldest is 91"):
            watch.take()


def test_a_watcher_sees_what_it_may_see(catalogue: Catalogue) -> None:
    """Rows that it may neither list nor read do not come, also when they go."""
    sees_web = actor(Rule("job", "web*", ("read",)))
    with catalogue.watches.open("", actor=sees_web) as watch:
        catalogue.jobs.put("web-1", {})
        catalogue.jobs.put("hidden", {})
        catalogue.secrets.put("web-secret", b"x")
        catalogue.jobs.delete("hidden")
        catalogue.jobs.delete("web-1")
        settled(catalogue)
        assert [(c.action, c.name) for c in watch.take()] == [("put", "web-1"), ("delete", "web-1")]
    with pytest.raises(CommandRejected, match="may not list secret"):
        catalogue.watches.open("secrets/", actor=sees_web)


def test_other_rights_end_watches(catalogue: Catalogue) -> None:
    """Who may see less now must not go on; an operator's watch needs no rights."""
    sees_web = actor(Rule("job", "web*", ("read",)))
    with (
        catalogue.watches.open("jobs/", actor=sees_web) as theirs,
        catalogue.watches.open("jobs/") as ours,
    ):
        catalogue.jobs.put("web-1", {})
        catalogue.acl.put_policy("p", [])
        catalogue.jobs.put("web-2", {})
        assert len(taken(ours, 2)) == 2
        settled(catalogue)
        assert [c.name for c in theirs.take()] == ["web-1"]
        with pytest.raises(RightsChanged):
            theirs.take()


def test_rows_come_after_the_end_of_a_watch_whose_rights_are_older(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Or who reads all rows gets those that were written to be hidden from them."""
    monkeypatch.setattr(replicator, "on_change", lambda _: None)  # the thread that tells is late
    somebody = actor(Rule("job", "*", ("read",)))
    with catalogue.watches.resume("jobs/", actor=somebody) as held:
        catalogue.acl.put_policy("p", [])
        catalogue.jobs.put("plan", {"hidden": True})
        assert held.take() == []
        catalogue.watches.rows("jobs/", actor=somebody)
        with pytest.raises(RightsChanged):
            held.take()


def test_only_own_rights_end_a_watch(catalogue: Catalogue) -> None:
    """A new token for somebody else is no reason for a thousand watchers to come back."""
    acl, texts = catalogue.acl, {}
    for name in ("mine", "other"):
        acl.put_policy(name, [{"resource": "job", "name": "*", "actions": ["read"]}])
        acl.roles.put(name, [name])
        texts[name] = acl.put_token(name, roles=[name]).text
    me = acl.authenticate(str(texts["mine"]))
    own = [
        lambda: acl.put_policy("mine", []),
        lambda: acl.roles.put("mine", ["other"]),
        lambda: acl.put_token("mine", ["other"]),
        lambda: acl.delete_token("mine"),
    ]
    for write in own:
        with catalogue.watches.open("jobs/", actor=me) as watch:
            acl.put_policy("other", [])
            acl.roles.put("other", ["other"])
            acl.put_token("other", ["other"])
            acl.put_token("new", ["mine"])
            acl.delete_token("new")
            catalogue.jobs.put("web", {})
            assert [c.name for c in taken(watch, 1)] == ["web"]
            write()
            assert watch.wait(LONG_S)
            with pytest.raises(RightsChanged):
                watch.take()


def test_who_may_list_nothing_watches_nothing(catalogue: Catalogue) -> None:
    """Also not everything at once; who may list one kind may."""
    writes = actor(Rule("*", "*", ("write",)))
    with pytest.raises(CommandRejected, match="may not list any resource") as caught:
        catalogue.watches.open("", actor=writes)
    assert caught.value.reason == "denied"
    catalogue.watches.open("", actor=actor(Rule("node", "n", ("list",)))).close()


def test_a_deletion_tells_what_is_gone_to_who_comes_back(catalogue: Catalogue) -> None:
    """Also those of one transaction, by name and with the last value."""
    catalogue.jobs.put("web", {"replicas": 3}, labels={"team": "shop"})
    catalogue.nodes.put("n1", address="10.0.0.1")
    parts = [catalogue.jobs.delete_command("web"), catalogue.nodes.delete_command("n1")]
    catalogue.transaction(parts)
    with catalogue.watches.open(since="1.2") as watch:
        job, node = taken(watch, 2)
    assert [(c.action, c.kind, c.name, c.revision) for c in (job, node)] == [
        ("delete", "job", "web", 3),
        ("delete", "node", "n1", 3),
    ]
    assert isinstance(job.value, Job)
    assert (job.value.spec, job.value.labels) == ({"replicas": 3}, {"team": "shop"})


def test_a_token_that_is_gone_is_told_to_who_may_see_it(catalogue: Catalogue) -> None:
    """By its name, which its key does not have."""
    catalogue.acl.put_policy("p", [])
    for name in ("visible", "hidden"):
        catalogue.acl.put_token(name, ["p"])
        catalogue.acl.delete_token(name)
    sees_some = actor(Rule("acl", "vis*", ("read",)))
    with catalogue.watches.open("tokens/", since="1.0", actor=sees_some) as watch:
        settled(catalogue)
        told = [f"{c.action} {c.kind} {c.name}" for c in watch.take()]
    assert told == ["put token visible", "delete token visible"]
    with pytest.raises(CommandRejected, match='whole of "tokens/"'):
        catalogue.watches.open("tokens/vis")


def test_an_iteration_ends_when_the_watch_is_closed(catalogue: Catalogue) -> None:
    """Also while it waits in another thread."""
    watch = catalogue.watches.open("jobs/")
    started = threading.Event()

    def names() -> list[str]:
        found = []
        for change in watch:
            found.append(change.name)
            started.set()
        return found

    with ThreadPoolExecutor(1) as pool:
        waits = pool.submit(names)
        catalogue.jobs.put("web", {})
        assert started.wait(LONG_S)
        watch.close()
        assert waits.result(LONG_S) == ["web"]


def test_a_closed_node_ends_its_watches(catalogue: Catalogue) -> None:
    """What waited can still be taken; nothing can be watched any more."""
    watch = catalogue.watches.open("jobs/")
    catalogue.jobs.put("web", {})
    taken(watch, 1)
    catalogue.watches.close()
    catalogue.watches.close()
    with pytest.raises(NodeFault, match="closed"):
        watch.take()
    assert list(watch) == []
    with pytest.raises(NodeFault):
        catalogue.watches.open("jobs/")


def test_whoever_asked_is_notified(catalogue: Catalogue) -> None:
    """Once for what comes together, on another thread; again after it was taken."""
    told = threading.Semaphore(0)
    with catalogue.watches.open("jobs/", notify=told.release) as watch:
        for number in range(3):
            catalogue.jobs.put(f"job-{number}", {})
            assert told.acquire(timeout=LONG_S)
            assert [c.name for c in watch.take()] == [f"job-{number}"]
        assert not told.acquire(blocking=False)


def test_whoever_asked_is_notified_of_the_end(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also when the node closes while another one is notified: an event loop would wait for
    ever."""
    watches, told, under_way, closing = (catalogue.watches, *(threading.Event() for _ in range(3)))

    def keep_busy() -> None:
        under_way.set()
        closing.wait(LONG_S)

    def end_late(error: HeroctlError) -> None:
        closing.set()
        assert watches._thread is not None
        watches._thread.join(0.1)  # it must not have ended before us
        end(error)

    watches.open("jobs/", notify=keep_busy)
    watch = watches.open("secrets/", notify=told.set)
    end = watch.end
    monkeypatch.setattr(watch, "end", end_late)
    catalogue.jobs.put("web", {})
    assert under_way.wait(LONG_S)
    watches.close()
    assert told.is_set()


def test_a_notification_that_fails_concerns_no_other_watch(catalogue: Catalogue) -> None:
    """As when the event loop is closed for which somebody watched."""

    def fail() -> None:
        raise RuntimeError("Event loop is closed")

    with catalogue.watches.open("jobs/", notify=fail), catalogue.watches.open("jobs/") as watch:
        for number in range(3):
            catalogue.jobs.put(f"job-{number}", {})
            assert [c.name for c in taken(watch, 1)] == [f"job-{number}"]


def test_whoever_is_notified_may_open_and_close_watches(catalogue: Catalogue) -> None:
    """Also the own one, which is not notified any more then."""
    opened: Queue[Watch] = Queue()

    def go_on() -> None:
        watch.close()
        opened.put(catalogue.watches.open("jobs/"))

    watch = catalogue.watches.open("jobs/", notify=go_on)
    catalogue.jobs.put("web", {})
    with opened.get(timeout=LONG_S) as another:
        catalogue.jobs.put("api", {})
        assert [c.name for c in taken(another, 1)] == ["api"]
    assert opened.empty()


def test_a_closed_watch_says_so_and_keeps_its_cursor(catalogue: Catalogue) -> None:
    """Whoever goes on from there misses nothing that came after the end."""
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {})
        taken(watch, 1)
    catalogue.jobs.put("api", {})
    settled(catalogue)
    for _ in range(2):
        assert watch.wait(LONG_S)
        with pytest.raises(WatchEnded, match="this watch is closed"):
            watch.take()
    with catalogue.watches.open("jobs/", since=watch.cursor) as again:
        assert [c.name for c in taken(again, 1)] == ["api"]
