"""The work of an operation grows no faster than its input, and counts have limits."""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest

from heroctl_core import limits
from heroctl_core.base.schedule import Schedule, find_cron_error
from heroctl_core.errors import CommandRejected, RightsChanged, UsageError
from heroctl_core.services import metrics
from heroctl_core.services.access_control.authorization import OPERATOR, Actor, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.writes import unwrap_outcome
from heroctl_core.state.commands import PutTask
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.metrics import BLOCK_MS
from heroctl_core.tasks.records import TaskRecord
from heroctl_core.tasks.scheduling import TaskHolder, TaskPlan, build_plan, claim_next_run
from tests.harness.clock import ManualClock
from tests.harness.watches import actor, wait_for_dispatch
from tests.harness.work import count_calls

HOURLY = TaskPlan(Schedule("0 * * * *"))


def acquire_lock(catalogue: Catalogue, name: str, caller: Actor = OPERATOR) -> int:
    command = TakeLock(name, os.urandom(16), "holder", 15_000)
    return unwrap_outcome(catalogue.submit(command, caller).result()).revision


def test_opening_and_closing_a_watch_does_not_visit_the_others(catalogue: Catalogue) -> None:
    def open_and_close() -> None:
        catalogue.watches.open("jobs/own").close()

    open_and_close()
    alone = count_calls(open_and_close)
    for number in range(500):
        catalogue.watches.open(f"jobs/web-{number}")
    assert count_calls(open_and_close) < 2 * alone
    catalogue.watches.close()


def test_writing_a_policy_does_not_visit_unrelated_watches(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader = replace(actor(Rule("job", "*", ("read",))), roles=())
    watch = catalogue.watches.open("jobs/", actor=reader)
    visits = []
    depends_on = Actor.depends_on

    def record_visit(self: Actor, kind: str, name: str) -> bool:
        visits.append(name)
        return depends_on(self, kind, name)

    monkeypatch.setattr(Actor, "depends_on", record_visit)
    catalogue.acl.put_policy("unrelated", [])
    wait_for_dispatch(catalogue)
    assert visits == []
    catalogue.acl.put_policy("p", [])
    wait_for_dispatch(catalogue)
    with pytest.raises(RightsChanged):
        watch.take()
    catalogue.watches.close()


def test_longer_prefixes_of_other_watches_do_not_repeat_a_change(catalogue: Catalogue) -> None:
    watch = catalogue.watches.open("jobs/web")
    catalogue.watches.open("jobs/web-1")
    # Closing it must not affect prefixes of equal length.
    catalogue.watches.open("jobs/api").close()
    catalogue.jobs.put("web", {})
    wait_for_dispatch(catalogue)
    assert [change.name for change in watch.take()] == ["web"]
    catalogue.watches.close()


def test_only_changed_tasks_are_decoded_again(catalogue: Catalogue) -> None:
    def put(number: int, settled_ms: int = 0) -> None:
        record = TaskRecord("0 3 * * *", "UTC", settled_ms + number, 0)
        unwrap_outcome(catalogue.submit(PutTask(f"t{number}", record.to_bytes(), None)).result())

    for number in range(3):
        put(number)
    before = catalogue.tasks._list_local()
    put(0, 86_400_000)
    catalogue.tasks.delete("t1")
    changed, unchanged = catalogue.tasks._list_local()
    assert changed.next_ms == 27 * 3_600_000
    assert unchanged is before[2]


def test_listing_tasks_has_no_cliff_above_1024_schedules(catalogue: Catalogue) -> None:
    for number in range(1100):
        record = TaskRecord("* * * * *", "UTC", number, 0)
        catalogue.submit(PutTask(f"t{number}", record.to_bytes(), None)).result()
    catalogue.tasks.list()
    assert count_calls(partial(catalogue.tasks.list, limit=100)) < 100 * 300


def test_catching_up_does_not_visit_every_missed_time() -> None:
    """The task was due every minute of January, and is claimed in April."""
    plan = TaskPlan(Schedule("* * * 1 *"))
    day_ms = 86_400_000
    claim = partial(
        claim_next_run,
        TaskRecord("* * * 1 *", "UTC", 0, 0),
        plan,
        TaskHolder("a", 1),
        90 * day_ms,
        0,
    )
    assert count_calls(claim) < 200_000
    assert [(run.first_ms, run.due_ms) for run in claim().runs] == [(60_000, 31 * day_ms - 60_000)]


def test_a_cron_line_has_a_maximum_length() -> None:
    fields = ((0, 60), (0, 24), (1, 32), (1, 13), (0, 7))
    assert find_cron_error(" ".join(",".join(map(str, range(*field))) for field in fields)) is None
    with pytest.raises(CommandRejected, match="2009 characters, the limit is 1024") as refusal:
        build_plan("0," * 1000 + "0 * * * *", "UTC", None, "leave")
    assert len(refusal.value.message) < 200


def test_repeated_ranges_in_a_cron_line_are_expanded_once() -> None:
    once = count_calls(partial(find_cron_error, "0-59 * * * *"))
    assert count_calls(partial(find_cron_error, "0-59," * 99 + "0-59 * * * *")) < 5 * once


def test_the_task_limit_refuses_only_new_tasks(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    holders = {
        name: TaskHolder("runner", acquire_lock(catalogue, f"task/{name}")) for name in "abcd"
    }
    for name in "abc":
        catalogue.tasks._claim(name, HOURLY, holders[name])
    monkeypatch.setattr(limits, "TASKS", 2, raising=False)
    with pytest.raises(CommandRejected, match="has 3 tasks, the limit is 2") as refusal:
        catalogue.tasks._claim("d", HOURLY, holders["d"])
    assert refusal.value.reason == "too_large"
    catalogue.tasks.run("c")
    assert catalogue.tasks._claim("c", HOURLY, holders["c"]) is not None
    for name in "ab":
        catalogue.locks.drop(f"task/{name}", now=True)
        catalogue.tasks.delete(name)
    catalogue.tasks._claim("d", HOURLY, holders["d"])
    assert [task.name for task in catalogue.tasks.list()] == ["c", "d"]


def test_one_token_leaves_a_tenth_of_the_locks_to_others(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LOCKS", 40)
    greedy = actor(Rule("lock", "*", ("write",)))
    acquire_lock(catalogue, "a0", greedy)
    for _ in range(20):  # Rejected attempts do not count.
        with pytest.raises(CommandRejected, match="is held by"):
            acquire_lock(catalogue, "a0", greedy)
    for number in range(1, 36):
        acquire_lock(catalogue, f"a{number}", greedy)
    with pytest.raises(CommandRejected, match="holds 36 of 40 locks, and 4 are free") as refusal:
        acquire_lock(catalogue, "a36", greedy)
    assert refusal.value.reason == "too_large"
    catalogue.locks.drop("a0", now=True)
    last = TakeLock("a36", b"l" * 16, "holder", 15_000)
    request_id = catalogue.writer.new_request_id()
    first, retry = (catalogue.submit(last, greedy, request_id).result() for _ in range(2))
    assert unwrap_outcome(first) == unwrap_outcome(retry)
    acquire_lock(catalogue, "b", replace(greedy, name="other"))
    for number in range(3):
        acquire_lock(catalogue, f"operator-{number}")


def test_a_selector_has_a_maximum_number_of_terms(catalogue: Catalogue) -> None:
    catalogue.jobs.put("web", {})
    assert len(catalogue.jobs.list(labels="!old," * 100)) == 1
    with pytest.raises(UsageError, match="more than 100 terms"):
        catalogue.jobs.list(labels="!old," * 101)


def test_a_policy_that_is_named_repeatedly_is_loaded_once(catalogue: Catalogue) -> None:
    catalogue.acl.put_policy("p", [Rule("job", f"j{number}", ("read",)) for number in range(100)])
    admin = actor(Rule("*", "*", ("*",)))
    once = count_calls(partial(catalogue.acl.roles.put, "a", ["p"], actor=admin))
    assert count_calls(partial(catalogue.acl.roles.put, "b", ["p"] * 50, actor=admin)) < 2 * once


def test_a_page_of_tokens_does_not_decode_all_tokens(catalogue: Catalogue) -> None:
    def page() -> list[str]:
        return [token.name for token in catalogue.acl.tokens.list("t", after="t001", limit=2)]

    catalogue.acl.put_policy("p", [])
    costs = []
    for numbers in (range(10), range(10, 400)):
        for number in numbers:
            catalogue.acl.put_token(f"t{number:03}", ["p"])
        assert page() == ["t002", "t003"]
        costs.append(count_calls(page))
    assert costs[1] < 1.2 * costs[0]
    catalogue.acl.delete_token("t002")
    assert page() == ["t003", "t004"]


def test_a_conflict_with_a_route_does_not_scan_all_routes(catalogue: Catalogue) -> None:
    """One request to /v1/check can have thousands of such conflicts."""

    def conflict() -> None:
        with pytest.raises(CommandRejected, match="used by ingress first"):
            catalogue.jobs.delete("web")
        with pytest.raises(CommandRejected, match="taken by ingress first"):
            catalogue.ingress.put("second", host="example.org", job="web", port=80)

    for job in ("web", "other"):
        catalogue.jobs.put(job, {})
    catalogue.ingress.put("first", host="example.org", job="web", port=80)
    conflict()
    alone = count_calls(conflict)
    for number in range(300):
        catalogue.ingress.put(f"r{number}", host=f"h{number}.example.org", job="other", port=80)
    assert count_calls(conflict) < 2 * alone


def test_route_of_a_team_does_not_visit_the_routes_of_other_hosts(catalogue: Catalogue) -> None:
    team = actor(Rule("ingress", "shop-*", ("write",)), Rule("job", "*", ("write",)))
    catalogue.jobs.put("web", {})

    def put_route(name: str, caller: Actor = team) -> None:
        catalogue.ingress.put(name, host=f"{name}.example.org", job="web", port=80, actor=caller)

    put_route("shop-a")
    alone = count_calls(partial(put_route, "shop-b"))
    for number in range(200):
        put_route(f"other-{number}", OPERATOR)
    assert count_calls(partial(put_route, "shop-c")) < alone + 100


def test_who_evaluates_the_same_grants_once(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    catalogue.acl.put_policy("readers", [Rule("job", "*", ("read",))])
    for number in range(5):
        catalogue.acl.put_token(f"reader-{number}", ["readers"])
    evaluated = []
    decide = Actor.decide

    def record_evaluation(self: Actor, *question: str) -> object:
        evaluated.append(self.name)
        return decide(self, *question)

    monkeypatch.setattr(Actor, "decide", record_evaluation)
    assert len(catalogue.acl.who("read", "job", "web")) == 5
    assert len(evaluated) == 1


def test_who_evaluates_only_the_tokens_with_a_relevant_rule(catalogue: Catalogue) -> None:
    acl = catalogue.acl
    acl.put_policy("shared", [Rule("job", f"other-{n}", ("read",)) for n in range(200)])
    acl.roles.put("staff", ["shared"])
    costs = []
    for numbers in (range(1), range(1, 20)):
        for number in numbers:
            acl.put_policy(f"p{number}", [Rule("job", f"team{number}-*", ("read",))])
            acl.put_token(f"t{number}", [f"p{number}"], roles=["staff"])
        assert list(acl.who("read", "job", "team0-web")) == ["t0"]
        costs.append(count_calls(partial(acl.who, "read", "job", "team0-web")))
    assert (costs[1] - costs[0]) / 19 < 200  # A further token does not visit the shared rules.
    assert len(acl.who("read", "job", "other-7")) == 20


def test_only_changed_tokens_are_decoded_for_the_next_list(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens = catalogue.acl.tokens
    for name in "abcd":
        tokens.put(name)
    tokens.list()
    tokens.delete("a")
    tokens.replace("b")
    tokens.put("e")
    get_row_name = Mock(wraps=tokens._get_row_name)
    monkeypatch.setattr(tokens, "_get_row_name", get_row_name)
    assert [token.name for token in tokens.list()] == ["b", "c", "d", "e"]
    assert get_row_name.call_count == 2


def test_query_of_one_series_decodes_no_other_series(
    catalogue: Catalogue, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_ms = clock.time_ms()
    for host in "abcdef":
        catalogue.metrics.append("cpu", [(now_ms, 1)], labels={"host": host})
    query = partial(catalogue.metrics.get, "cpu", labels={"host": "a"})
    query()[0].labels.clear()  # The caller owns the result.
    catalogue.metrics.append("cpu", [(now_ms - BLOCK_MS, 2)], labels={"host": "a"})
    unpack = Mock(wraps=metrics.unpack)
    monkeypatch.setattr(metrics, "unpack", unpack)
    assert query()[0].samples == ((now_ms - BLOCK_MS, 2), (now_ms, 1))
    assert unpack.call_count == 2
    catalogue.metrics.delete("cpu", labels={"host": "a"})
    assert query() == []
