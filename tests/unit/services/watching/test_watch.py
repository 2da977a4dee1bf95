"""Watches deliver every change in order, resume from cursors, and block no writer."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from queue import Queue

import pytest

from heroctl_core import limits
from heroctl_core.errors import (
    CommandRejected,
    Compacted,
    EpochChanged,
    HeroctlError,
    NodeFault,
    RightsChanged,
    WatchEnded,
)
from heroctl_core.services.access_control.authorization import Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.resources.jobs import Job
from heroctl_core.services.resources.secrets import Secret
from heroctl_core.services.watching.watch import Watch, parse_cursor
from heroctl_core.state import events
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.watches import LONG_S, actor, take_changes, wait_for_dispatch


@pytest.fixture(autouse=True)
def close_watches(catalogue: Catalogue) -> Iterator[None]:
    yield
    catalogue.watches.close()


def test_unwatched_write_advances_the_cursor_without_waking_a_thread(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    wakeups = list[int]()
    wake = catalogue.watches._changed.set
    monkeypatch.setattr(catalogue.watches._changed, "set", lambda: wakeups.append(1) or wake())
    with catalogue.watches.open("jobs/web") as watch:
        catalogue.jobs.put("worker", {})
        catalogue.secrets.put("web", b"x")
        assert (wakeups, watch.cursor) == ([], "1.2")
        catalogue.jobs.put("web", {})
        assert [change.revision for change in take_changes(watch, 1)] == [3]


def test_puts_and_deletes_arrive_in_order(catalogue: Catalogue) -> None:
    """A put carries the value at its revision, and a delete carries the last value."""
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {"replicas": 1})
        catalogue.jobs.put("web", {"replicas": 2})
        catalogue.secrets.put("other-kind", b"x")
        catalogue.jobs.delete("web")
        changes = take_changes(watch, 3)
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
def test_prefix_filters_by_kind_and_name(
    catalogue: Catalogue, prefix: str, expected: list[str]
) -> None:
    with catalogue.watches.open(prefix) as watch:
        catalogue.jobs.put("web", {})
        catalogue.jobs.put("worker", {})
        catalogue.secrets.put("web", b"x")
        catalogue.acl.put_policy("web", [])
        catalogue.acl.put_token("web", ["web"])
        catalogue.nodes.put("web", address="10.0.0.1:1")
        wait_for_dispatch(catalogue)
        seen = [f"{c.kind} {c.name}" for c in watch.take() if c.name != "settled"]
    assert seen == expected


@pytest.mark.parametrize("prefix", ["jobs", "metrics/", "keyring/", "/", "job/web", "*"])
def test_invalid_prefix_error_lists_the_valid_ones(catalogue: Catalogue, prefix: str) -> None:
    """A typo must not produce a watch that stays silent forever."""
    with pytest.raises(CommandRejected, match='allowed: "", "jobs/"') as caught:
        catalogue.watches.open(prefix)
    assert caught.value.reason == "invalid"


def test_watchers_do_not_share_mutable_values(catalogue: Catalogue) -> None:
    with catalogue.watches.open("jobs/") as one, catalogue.watches.open("jobs/") as other:
        catalogue.jobs.put("web", {"env": {}})
        take_changes(one, 1)[0].value.spec["env"]["mine"] = True
        assert take_changes(other, 1)[0].value.spec == {"env": {}}


def test_secret_change_omits_the_value(catalogue: Catalogue) -> None:
    with catalogue.watches.open("secrets/") as watch:
        catalogue.secrets.put("db", b"fake-password", metadata={"owner": "ops"})
        [change] = take_changes(watch, 1)
    assert isinstance(change.value, Secret)
    assert change.value.value is None
    assert change.value.metadata == {"owner": "ops"}
    assert "fake" not in repr(change)
    assert "sealed" not in str(change.to_json())


def test_resumed_watch_neither_repeats_nor_misses_changes(catalogue: Catalogue) -> None:
    with catalogue.watches.open("jobs/") as watch:
        for number in range(5):
            catalogue.jobs.put(f"job-{number}", {})
        third = take_changes(watch, 5)[2]
        wait_for_dispatch(catalogue)
        end = watch.cursor
    catalogue.jobs.put("later", {})
    with catalogue.watches.open("jobs/", since=third.cursor) as again:
        assert [c.name for c in take_changes(again, 3)] == ["job-3", "job-4", "later"]
    with catalogue.watches.open("jobs/", since=end) as again:
        assert [c.name for c in take_changes(again, 1)] == ["later"]
    with catalogue.watches.open("jobs/", since="1.0") as again:
        assert len(take_changes(again, 6)) == 6


def test_cursor_advances_past_unrelated_changes(catalogue: Catalogue) -> None:
    """Otherwise the cursor of an idle watch would be compacted."""
    with catalogue.watches.open("ingress/") as watch:
        catalogue.jobs.put("web", {})
        wait_for_dispatch(catalogue)
        assert parse_cursor(watch.cursor) == (1, 2)
        assert watch.take() == []


def test_watch_waits_for_a_lagging_node_to_reach_its_cursor(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    barrier = replicator.read_barrier

    def catch_up() -> Future[int]:
        for name in ("seen-1", "seen-2"):
            catalogue.jobs.put(name, {})
        return barrier()

    monkeypatch.setattr(replicator, "read_barrier", catch_up)
    with catalogue.watches.open("jobs/", since="1.2") as watch:
        catalogue.jobs.put("new", {})
        assert [c.name for c in take_changes(watch, 1)] == ["new"]


def test_cursor_ahead_of_the_cluster_is_rejected(catalogue: Catalogue) -> None:
    """The watch would otherwise wait forever."""
    catalogue.jobs.put("web", {})
    with pytest.raises(CommandRejected, match=r"cursor 1\.99999: the state is at revision 1"):
        catalogue.watches.open("jobs/", since="1.99999")


@pytest.mark.parametrize(
    "cursor", ["", "7", "1.x", "1.2.3", "-1.2", "1.-2", "²1.2", "1." + "9" * 40]
)
def test_malformed_cursor_is_rejected(catalogue: Catalogue, cursor: str) -> None:
    with pytest.raises(CommandRejected, match=r"EPOCH\.REVISION"):
        catalogue.watches.open("jobs/", since=cursor)


def test_cursor_before_the_oldest_event_raises_compacted(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WATCH_EVENTS", 10)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 5)
    for number in range(40):
        catalogue.jobs.put(f"job-{number}", {})
    with pytest.raises(Compacted, match="after revision 1 are no longer available") as caught:
        catalogue.watches.open("jobs/", since="1.1")
    assert "list" in str(caught.value.hint)
    with catalogue.watches.open("jobs/", since="1.38") as watch:
        assert [c.name for c in take_changes(watch, 2)] == ["job-38", "job-39"]


def test_restore_ends_watches_and_invalidates_cursors(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {})
        cursor = take_changes(watch, 1)[0].cursor
        machine = replicator.machine
        replicator.call(lambda: machine.load([], revision=90, epoch=2, time_ms=1)).result()
        assert watch.wait(LONG_S)
        with pytest.raises(EpochChanged, match="epoch 1, but the current epoch is 2"):
            watch.take()
    with pytest.raises(EpochChanged):
        catalogue.watches.open("jobs/", since=cursor)
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {})
        assert take_changes(watch, 1)[0].cursor == "2.91"


def test_cursor_of_a_newer_epoch_resumes_on_a_lagging_node(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    replicator.machine.load([], revision=90, epoch=2, time_ms=1)
    replicator.fall_behind()
    with catalogue.watches.open("jobs/", since="2.90") as watch:
        catalogue.jobs.put("web", {})
        assert take_changes(watch, 1)[0].cursor == "2.91"


def test_installing_a_raft_snapshot_ends_watches(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """The epoch is unchanged, but the node does not know the changes in between."""
    with catalogue.watches.open("jobs/") as watch:
        machine = replicator.machine
        replicator.call(lambda: machine.load([], revision=90, epoch=1, time_ms=1)).result()
        assert watch.wait(LONG_S)
        with pytest.raises(Compacted, match="the oldest is 91"):
            watch.take()


def test_watch_omits_rows_that_the_actor_may_not_see(catalogue: Catalogue) -> None:
    sees_web = actor(Rule("job", "web*", ("read",)))
    with catalogue.watches.open("", actor=sees_web) as watch:
        catalogue.jobs.put("web-1", {})
        catalogue.jobs.put("hidden", {})
        catalogue.secrets.put("web-secret", b"x")
        catalogue.jobs.delete("hidden")
        catalogue.jobs.delete("web-1")
        wait_for_dispatch(catalogue)
        assert [(c.action, c.name) for c in watch.take()] == [("put", "web-1"), ("delete", "web-1")]
    with pytest.raises(CommandRejected, match="may not list secret"):
        catalogue.watches.open("secrets/", actor=sees_web)


def test_policy_change_ends_token_watches_but_not_the_operators(catalogue: Catalogue) -> None:
    sees_web = actor(Rule("job", "web*", ("read",)))
    with (
        catalogue.watches.open("jobs/", actor=sees_web) as token_watch,
        catalogue.watches.open("jobs/") as operator_watch,
    ):
        catalogue.jobs.put("web-1", {})
        catalogue.acl.put_policy("p", [])
        catalogue.jobs.put("web-2", {})
        assert len(take_changes(operator_watch, 2)) == 2
        wait_for_dispatch(catalogue)
        assert [c.name for c in token_watch.take()] == ["web-1"]
        with pytest.raises(RightsChanged):
            token_watch.take()


def test_reading_rows_first_ends_a_watch_with_outdated_permissions(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise an initial sync could deliver rows that the new policy hides."""
    monkeypatch.setattr(replicator, "on_change", lambda _: None)  # Simulate a late dispatcher.
    somebody = actor(Rule("job", "*", ("read",)))
    with catalogue.watches.resume("jobs/", actor=somebody) as held:
        catalogue.acl.put_policy("p", [])
        catalogue.jobs.put("plan", {"hidden": True})
        assert held.take() == []
        catalogue.watches.rows("jobs/", actor=somebody)
        with pytest.raises(RightsChanged):
            held.take()


def test_only_changes_to_the_actors_own_acl_end_its_watch(catalogue: Catalogue) -> None:
    """An unrelated ACL change must not make every watcher reconnect."""
    acl = catalogue.acl
    texts = {}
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
            assert [c.name for c in take_changes(watch, 1)] == ["web"]
            write()
            assert watch.wait(LONG_S)
            with pytest.raises(RightsChanged):
                watch.take()


def test_watch_requires_list_permission_for_some_kind(catalogue: Catalogue) -> None:
    writes = actor(Rule("*", "*", ("write",)))
    with pytest.raises(CommandRejected, match="may not list any resource") as caught:
        catalogue.watches.open("", actor=writes)
    assert caught.value.reason == "denied"
    catalogue.watches.open("", actor=actor(Rule("node", "n", ("list",)))).close()


def test_replayed_deletions_carry_the_last_value(catalogue: Catalogue) -> None:
    catalogue.jobs.put("web", {"replicas": 3}, labels={"team": "shop"})
    catalogue.nodes.put("n1", address="10.0.0.1")
    parts = [catalogue.jobs.delete_command("web"), catalogue.nodes.delete_command("n1")]
    catalogue.transaction(parts)
    with catalogue.watches.open(since="1.2") as watch:
        job, node = take_changes(watch, 2)
    assert [(c.action, c.kind, c.name, c.revision) for c in (job, node)] == [
        ("delete", "job", "web", 3),
        ("delete", "node", "n1", 3),
    ]
    assert isinstance(job.value, Job)
    assert (job.value.spec, job.value.labels) == ({"replicas": 3}, {"team": "shop"})


def test_token_deletion_is_filtered_by_token_name(catalogue: Catalogue) -> None:
    """The row's key contains only the accessor."""
    catalogue.acl.put_policy("p", [])
    for name in ("visible", "hidden"):
        catalogue.acl.put_token(name, ["p"])
        catalogue.acl.delete_token(name)
    sees_some = actor(Rule("acl", "vis*", ("read",)))
    with catalogue.watches.open("tokens/", since="1.0", actor=sees_some) as watch:
        wait_for_dispatch(catalogue)
        seen = [f"{c.action} {c.kind} {c.name}" for c in watch.take()]
    assert seen == ["put token visible", "delete token visible"]
    with pytest.raises(CommandRejected, match='whole of "tokens/"'):
        catalogue.watches.open("tokens/vis")


def test_closing_a_watch_ends_iteration_in_another_thread(catalogue: Catalogue) -> None:
    watch = catalogue.watches.open("jobs/")
    started = threading.Event()

    def collect_names() -> list[str]:
        seen = []
        for change in watch:
            seen.append(change.name)
            started.set()
        return seen

    with ThreadPoolExecutor(1) as pool:
        pending = pool.submit(collect_names)
        catalogue.jobs.put("web", {})
        assert started.wait(LONG_S)
        watch.close()
        assert pending.result(LONG_S) == ["web"]


def test_closing_the_node_ends_its_watches(catalogue: Catalogue) -> None:
    watch = catalogue.watches.open("jobs/")
    catalogue.jobs.put("web", {})
    take_changes(watch, 1)
    catalogue.watches.close()
    catalogue.watches.close()
    with pytest.raises(NodeFault, match="closed"):
        watch.take()
    assert list(watch) == []
    with pytest.raises(NodeFault):
        catalogue.watches.open("jobs/")


def test_notify_is_called_once_per_batch(catalogue: Catalogue) -> None:
    notified = threading.Semaphore(0)
    with catalogue.watches.open("jobs/", notify=notified.release) as watch:
        for number in range(3):
            catalogue.jobs.put(f"job-{number}", {})
            assert notified.acquire(timeout=LONG_S)
            assert [c.name for c in watch.take()] == [f"job-{number}"]
        assert not notified.acquire(blocking=False)


def test_notify_is_called_when_the_node_closes(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This must hold while another callback runs, or an event loop would wait forever."""
    watches, notified, in_progress, closing = (
        catalogue.watches,
        *(threading.Event() for _ in range(3)),
    )

    def keep_busy() -> None:
        in_progress.set()
        closing.wait(LONG_S)

    def end_late(error: HeroctlError) -> None:
        closing.set()
        assert watches._thread is not None
        watches._thread.join(0.1)  # It must not exit before this watch has ended.
        end(error)

    watches.open("jobs/", notify=keep_busy)
    watch = watches.open("secrets/", notify=notified.set)
    end = watch.end
    monkeypatch.setattr(watch, "end", end_late)
    catalogue.jobs.put("web", {})
    assert in_progress.wait(LONG_S)
    watches.close()
    assert notified.is_set()


def test_failing_notify_callback_affects_no_other_watch(catalogue: Catalogue) -> None:

    def fail() -> None:
        raise RuntimeError("Event loop is closed")

    with catalogue.watches.open("jobs/", notify=fail), catalogue.watches.open("jobs/") as watch:
        for number in range(3):
            catalogue.jobs.put(f"job-{number}", {})
            assert [c.name for c in take_changes(watch, 1)] == [f"job-{number}"]


def test_notify_callback_may_open_and_close_watches(catalogue: Catalogue) -> None:
    opened: Queue[Watch] = Queue()

    def reopen() -> None:
        watch.close()
        opened.put(catalogue.watches.open("jobs/"))

    watch = catalogue.watches.open("jobs/", notify=reopen)
    catalogue.jobs.put("web", {})
    with opened.get(timeout=LONG_S) as another:
        catalogue.jobs.put("api", {})
        assert [c.name for c in take_changes(another, 1)] == ["api"]
    assert opened.empty()


def test_closed_watch_raises_and_keeps_its_cursor(catalogue: Catalogue) -> None:
    with catalogue.watches.open("jobs/") as watch:
        catalogue.jobs.put("web", {})
        take_changes(watch, 1)
    catalogue.jobs.put("api", {})
    wait_for_dispatch(catalogue)
    for _ in range(2):
        assert watch.wait(LONG_S)
        with pytest.raises(WatchEnded, match="this watch is closed"):
            watch.take()
    with catalogue.watches.open("jobs/", since=watch.cursor) as again:
        assert [c.name for c in take_changes(again, 1)] == ["api"]
