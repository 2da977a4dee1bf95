"""Deletion by prefix: one revision or nothing, within the limits and the caller's permissions."""

from __future__ import annotations

import shlex
from typing import Any

import pytest

from heroctl_core import Deleted, limits
from heroctl_core.errors import Conflict, Denied, Invalid, TooLarge
from heroctl_core.services.access_control.authorization import OPERATOR, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.commands import DeletePrefixOfSettings
from heroctl_core.state.envelope import required_schema
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.key_order import KeyOrder
from heroctl_core.state.outcome import Rejected
from heroctl_core.state.prefixes import hash_names
from heroctl_core.state.requests import RequestTable
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.watches import actor, wait_for_dispatch


def allow(glob: str) -> Rule:
    return Rule("setting", glob, ("delete",))


def deny(glob: str) -> Rule:
    return Rule("setting", glob, ("*",), "deny")


def fill(service: Any, *names: str) -> None:
    for name in names:
        service.put(name, "value")


def list_names(service: Any) -> list[str]:
    return [row.name for row in service.list()]


@pytest.mark.parametrize("kind", ["setting", "secret"])
def test_rows_are_deleted_at_one_revision_and_each_is_reported(
    catalogue: Catalogue, replicator: InMemoryReplicator, kind: str
) -> None:
    service = getattr(catalogue, f"{kind}s")
    fill(service, "app", "app/b", "app/ä", "apple")
    machine = replicator.machine
    journal = machine.ensure_journal()
    before = machine.revision
    size_bytes = machine.size_bytes
    with catalogue.watches.open(f"{kind}s/") as watch:
        assert service.delete_prefix("app/") == Deleted(before + 1, 2)
        events = journal.read_after(before).events
        assert machine.size_bytes == size_bytes - sum(len(event[3]) for event in events)
        record = catalogue.audit.list()[-1]
        wait_for_dispatch(catalogue)
        changes = [(change.revision, change.action, change.name) for change in watch.take()]
    catalogue.watches.close()
    assert changes == [(before + 1, "delete", "app/b"), (before + 1, "delete", "app/ä")]
    assert list_names(service) == ["app", "apple"]
    assert [event[2] for event in events] == ["app/b", "app/ä"]
    assert record.what == (
        f"delete prefix of {kind}s app/",
        f"delete {kind} app/b",
        f"delete {kind} app/ä",
    )
    assert find_violations(machine.view()) == []
    assert service.delete_prefix("app/").count == 0


@pytest.mark.parametrize("prefix", ["", "/app", "a\n", "\ud800", "x" * 254])
def test_prefix_that_is_empty_or_starts_no_name_is_refused(
    catalogue: Catalogue, prefix: str
) -> None:
    fill(catalogue.settings, "app")
    with pytest.raises(Invalid):
        catalogue.settings.delete_prefix(prefix)
    assert isinstance(catalogue.submit(DeletePrefixOfSettings("")).result(), Rejected)
    assert list_names(catalogue.settings) == ["app"]


def test_retry_has_the_first_result_and_deletes_no_later_row(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    settings = catalogue.settings
    for caller in (OPERATOR, actor(allow("app/*"), deny("app/keep"))):
        fill(settings, "app/a")
        first = settings.delete_prefix("app/", request_id="once", actor=caller)
        for name in ("app/later", "app/keep"):
            fill(settings, name)
            assert settings.delete_prefix("app/", request_id="once", actor=caller) == first
        assert settings.delete_prefix("app/").count == 2
    requests = replicator.machine.dump().requests.to_bytes()
    assert RequestTable.from_bytes(requests).to_bytes() == requests


@pytest.mark.parametrize(
    ("rules", "name", "is_allowed"),
    [
        ([allow("app/*")], "app/hidden", True),
        ([allow("app/a"), allow("app/hidden")], "app/hidden", True),
        ([allow("*"), deny("app/other")], "app/hidden", True),
        ([allow("app/a")], "app/hidden", False),
        ([allow("*"), deny("*den")], "app/hidden", False),
        ([Rule("setting", "*", ("write",)), Rule("secret", "*", ("*",))], "app/hidden", False),
        ([allow("*")], "heroctl/hidden", True),
        ([allow("*")], "heroctl/drains/hidden", False),
        ([allow("*")], "heroctl/proxies/hidden", False),
        ([Rule("ingress", "*", ("status",))], "heroctl/proxies/hidden", True),
    ],
)
def test_each_row_needs_the_permission_of_a_single_deletion(
    catalogue: Catalogue, rules: list[Rule], name: str, is_allowed: bool
) -> None:
    settings = catalogue.settings
    fill(settings, "app/a", name)
    if is_allowed:
        assert settings.delete_prefix(name[0], actor=actor(*rules)).count > 0
        return
    with pytest.raises(Denied) as refusal:
        settings.delete_prefix(name[0], actor=actor(*rules))
    assert "hidden" not in f"{refusal.value.message} {refusal.value.hint}"
    with pytest.raises(Denied):
        catalogue.submit(DeletePrefixOfSettings(name[0]), actor(*rules))
    assert list_names(settings) == ["app/a", name]


@pytest.mark.parametrize(
    "rules",
    [[allow("*-test")], [allow("*"), deny("*-key")], [allow("*"), deny("db*"), deny("dx*")], []],
)
def test_refusal_does_not_tell_whether_a_forbidden_name_exists(
    catalogue: Catalogue, rules: list[Rule]
) -> None:
    fill(catalogue.settings, "db-key")
    for prefix in ("db", "dx"):
        with pytest.raises(Denied, match=f"may not delete every setting under '{prefix}'"):
            catalogue.settings.delete_prefix(prefix, actor=actor(*rules))


def test_preview_counts_no_hidden_row(catalogue: Catalogue) -> None:
    fill(catalogue.settings, "app/a", "app/hidden")
    caller = actor(allow("app/*"), Rule("setting", "app/a", ("list",)))
    assert catalogue.settings._preview_deletion("app/a", caller)[0] == 1
    with pytest.raises(Denied):
        catalogue.settings._preview_deletion("app/", caller)
    with pytest.raises(Denied):
        catalogue.settings._delete_prefix("app/h", b"guess", None, caller)


def test_preview_needs_the_permissions_to_list_and_to_delete(catalogue: Catalogue) -> None:
    fill(catalogue.settings, "app/a")
    with pytest.raises(Denied):
        catalogue.settings._preview_deletion("app/", actor(Rule("setting", "*", ("list",))))
    with pytest.raises(Denied):  # A count of zero would tell that no such name exists.
        catalogue.settings._preview_deletion("none/", actor(allow("*")))


def test_repeated_deletion_of_a_callers_own_rows_is_not_refused(catalogue: Catalogue) -> None:
    assert catalogue.settings.delete_prefix("app/", actor=actor(allow("app/a*"))).count == 0


def test_hint_names_no_hidden_row(catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PREFIX_ROWS", 1)
    fill(catalogue.settings, "app/hidden-1", "app/hidden-2")
    with pytest.raises(TooLarge) as refusal:
        catalogue.settings.delete_prefix("app/", actor=actor(allow("*")))
    assert "hidden" not in str(refusal.value.hint)


def test_callers_digest_must_match_the_names_that_were_checked(catalogue: Catalogue) -> None:
    settings = catalogue.settings
    caller = actor(Rule("setting", "app/*", ("*",)), deny("app/keep"))
    fill(settings, "app/aapp/b")
    _, digest = settings._preview_deletion("app/", caller)
    settings.delete("app/aapp/b")
    fill(settings, "app/a", "app/b")
    for each in (OPERATOR, caller):
        with pytest.raises(Conflict):
            settings._delete_prefix("app/", digest, None, each)
    # The caller predicts a forbidden row, which appears after the check.
    command = DeletePrefixOfSettings("app/", hash_names(["app/a", "app/b", "app/keep"]))
    write = catalogue.writer.prepare(command, caller, None)
    fill(settings, "app/keep")
    assert isinstance(catalogue.writer.wait_for_outcome(write, None), Rejected)


def test_denied_retry_deletes_nothing_if_its_outcome_is_forgotten_meanwhile(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(catalogue.settings, "app/a")
    monkeypatch.setattr(catalogue.writer, "has_outcome", lambda *_: True)
    with pytest.raises(Conflict):
        catalogue.settings.delete_prefix("app/", request_id="once", actor=actor())
    assert list_names(catalogue.settings) == ["app/a"]


def test_forbidden_row_that_appears_after_the_check_stops_the_deletion(
    catalogue: Catalogue,
) -> None:
    fill(catalogue.settings, "app/a")
    caller = actor(allow("app/*"), deny("app/keep"))
    write = catalogue.writer.prepare(DeletePrefixOfSettings("app/"), caller, None)
    assert required_schema(write.envelope) == 12
    fill(catalogue.settings, "app/keep")
    outcome = catalogue.writer.wait_for_outcome(write, None)
    assert isinstance(outcome, Rejected) and outcome.reason == Conflict("").reason
    assert list_names(catalogue.settings) == ["app/a", "app/keep"]


@pytest.mark.parametrize(("limit", "value"), [("PREFIX_ROWS", 3), ("PREFIX_BYTES", 3500)])
def test_prefix_above_a_limit_is_refused_with_one_that_works(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(limits, limit, value)
    settings = catalogue.settings
    for name in ("app", "app/a 1", "app/a 2", "app/b"):
        settings.put(name, "x" * 1000)
    with pytest.raises(TooLarge, match="the limit for one deletion") as refusal:
        settings.delete_prefix("app")
    assert len(settings.list()) == 4
    assert settings.delete_prefix(shlex.split(str(refusal.value.hint))[-1]).count == 2
    settings.put("app/c", "x" * 1000)
    assert settings.delete_prefix("app").count == 3


def test_large_deletion_ends_no_watch_and_closes_its_audit_block(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WATCH_QUEUE", 4)
    monkeypatch.setattr(limits, "TRANSACTION_OPERATIONS", 2)
    fill(catalogue.settings, *(f"{team}/{number}" for team in "ab" for number in range(4)))
    with catalogue.watches.open("settings/") as watch:
        fill(catalogue.settings, "before")
        catalogue.settings.delete_prefix("a/")
        catalogue.settings.delete_prefix("b/")
        assert not replicator.machine.audit.writes.pending
        fill(catalogue.settings, "after")
        wait_for_dispatch(catalogue)
        assert len(watch.take()) == 10
    catalogue.watches.close()
    assert replicator.machine.audit.find_chain_error() is None


@pytest.mark.parametrize("is_listed", [False, True])
def test_applying_a_deletion_never_sorts_the_table(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch, is_listed: bool
) -> None:
    settings = catalogue.settings
    fill(settings, "a", "b/2", "b/1", "c")
    if is_listed:
        settings.list()
    before = catalogue.view()
    with monkeypatch.context() as patch:
        patch.delattr(KeyOrder, "sort")
        assert settings.delete_prefix("b/").count == 2
    assert catalogue.audit.list()[-1].what[1:] == ("delete setting b/1", "delete setting b/2")
    assert list_names(settings) == ["a", "c"]
    assert [name for name, _ in before.by_name(settings._table, "b/")] == ["b/1", "b/2"]
    assert find_violations(catalogue.view()) == []
