"""Version history of jobs, secrets and settings, and label filters for lists."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue


def actor(*rules: Rule) -> Actor:
    return Actor("ci", (Policy("p", rules),))


def test_history_is_newest_first_and_revert_adds_a_version(catalogue: Catalogue) -> None:
    for number in (1, 2, 3):
        catalogue.jobs.put("web", {"image": f"web:{number}"}, labels={"n": str(number)})
    catalogue.jobs.put_status("web", {"running": 3})
    history = catalogue.jobs.history("web")
    assert [(job.version, job.spec["image"], job.labels["n"]) for job in history] == [
        (3, "web:3", "3"),
        (2, "web:2", "2"),
        (1, "web:1", "1"),
    ]
    assert [job.status for job in history] == [{"running": 3}, None, None]
    assert catalogue.jobs.get("web", version=1) == history[2]
    catalogue.jobs.revert("web")
    assert catalogue.jobs.get("web").spec == {"image": "web:2"}
    catalogue.jobs.revert("web", to=1)
    assert (catalogue.jobs.get("web").spec, catalogue.jobs.get("web").version) == (
        history[2].spec,
        5,
    )


def test_retried_revert_is_applied_once(catalogue: Catalogue) -> None:
    for number in (1, 2, 3):
        catalogue.jobs.put("web", {"n": number})
    request_id = catalogue.writer.new_request_id()
    first = catalogue.jobs.revert("web", request_id=request_id)
    assert catalogue.jobs.revert("web", request_id=request_id) == first
    assert catalogue.jobs.get("web").spec == {"n": 2}


@pytest.mark.parametrize(
    ("call", "reason", "message"),
    [
        (lambda c: c.jobs.revert("web"), "not_found", "job web has no former version"),
        (lambda c: c.jobs.revert("web", to=9), "not_found", "job web has no former version 9"),
        (lambda c: c.jobs.revert("web", to=0), "invalid", "version is 0, not a positive integer"),
        (lambda c: c.jobs.revert("web", expect=9), "conflict", "job web is at revision 1, not at"),
        (lambda c: c.jobs.revert("x"), "not_found", "job x does not exist"),
        (lambda c: c.jobs.get("web", version=7), "not_found", "job web has no version 7 any more"),
    ],
)
def test_missing_or_invalid_version_is_reported(
    catalogue: Catalogue, call: Any, reason: str, message: str
) -> None:
    catalogue.jobs.put("web", {})
    with pytest.raises(CommandRejected) as caught:
        call(catalogue)
    assert caught.value.reason == reason
    assert caught.value.message.startswith(message)


def test_earlier_secret_version_needs_read_but_revert_needs_write(catalogue: Catalogue) -> None:
    catalogue.secrets.put("db", "first", metadata={"owner": "a"})
    catalogue.secrets.put("db", "second", metadata={})
    history = catalogue.secrets.history("db")
    assert [(item.version, item.metadata, item.value) for item in history] == [
        (2, {}, None),
        (1, {"owner": "a"}, None),
    ]
    assert catalogue.secrets.get("db", version=1).value == b"first"
    writes = actor(Rule("secret", "*", ("write", "list")))
    for call in (catalogue.secrets.get, catalogue.secrets.history):
        with pytest.raises(CommandRejected, match="ci may not read secret db"):
            call("db", actor=writes)  # type: ignore[operator]
    catalogue.secrets.revert("db", actor=writes)
    assert catalogue.secrets.get("db").value == b"first"


def test_rewriting_the_same_secret_adds_no_version(catalogue: Catalogue) -> None:
    """A writer without read permission always adds one, or the version would confirm a guess."""
    catalogue.secrets.put("db", "value")
    catalogue.secrets.put("db", "value")
    assert catalogue.secrets.get("db").version == 1
    catalogue.secrets.put("db", "value", actor=actor(Rule("secret", "*", ("write",))))
    assert catalogue.secrets.get("db").version == 2
    catalogue.secrets.put("db", "value", metadata={"owner": "a"})
    assert catalogue.secrets.get("db").version == 3


def test_label_filter_requires_all_labels_and_fills_pages(catalogue: Catalogue) -> None:
    for number in range(20):
        team = "shop" if number % 2 else "search"
        catalogue.jobs.put(f"job-{number:02}", {}, labels={"team": team, "n": str(number % 4)})
    wanted = [f"job-{number:02}" for number in range(1, 20, 2)]
    names: list[str] = []
    while page := catalogue.jobs.list(
        labels={"team": "shop"}, limit=4, after=names[-1] if names else None
    ):
        names += [job.name for job in page]
        assert len(page) == 4 or names == wanted
    assert names == wanted
    both = catalogue.jobs.list(labels={"team": "shop", "n": "3"})
    assert [job.name for job in both] == wanted[1::2]
    assert catalogue.jobs.list(labels={"team": ""}) == []
    catalogue.nodes.put("n1", address="10.0.0.1", labels={"zone": "a"})
    assert len(catalogue.nodes.list(labels={"zone": "a"})) == 1
    for kind in (catalogue.secrets, catalogue.acl.tokens):
        with pytest.raises(UsageError, match="has no labels"):
            kind.list(labels={"a": "b"})


def test_status_and_write_permissions_are_separate(catalogue: Catalogue) -> None:
    catalogue.jobs.put("web", {})
    agent = actor(Rule("job", "*", ("status",)))
    author = actor(Rule("job", "*", ("write",)))
    catalogue.jobs.put_status("web", {"running": 1}, actor=agent)
    with pytest.raises(CommandRejected, match="may not write job web"):
        catalogue.jobs.put("web", {}, actor=agent)
    with pytest.raises(CommandRejected, match="may not status job web"):
        catalogue.jobs.put_status("web", {}, actor=author)


def test_setting_accepts_any_json_value(catalogue: Catalogue) -> None:
    values: list[Any] = [{"limits": [1, 2.5]}, [], "text", 0, False, None]
    for value in values:
        catalogue.settings.put("shop/a", value)
        assert catalogue.settings.get("shop/a").value == value
    assert [item.value for item in catalogue.settings.history("shop/a")] == values[::-1]
    catalogue.settings.revert("shop/a", to=1)
    with pytest.raises(CommandRejected, match=r"value of setting shop/a.x"):
        catalogue.settings.put("shop/a", {"x": {1, 2}})
    with pytest.raises(CommandRejected, match="setting shop/a is at revision 7, not at 6"):
        catalogue.settings.put("shop/a", 1, expect=6)


def test_settings_take_part_in_transactions(catalogue: Catalogue) -> None:
    writer = actor(Rule("setting", "shop/*", ("write",)))
    part = catalogue.settings.put_command("shop/a", 1)
    catalogue.transaction([part], actor=writer)
    with pytest.raises(CommandRejected, match="ci may not read setting shop/a"):
        catalogue.settings.get("shop/a", actor=writer)
    parts = [catalogue.settings.delete_command("shop/a"), catalogue.jobs.delete_command("x")]
    with pytest.raises(CommandRejected, match="operation 2: job x does not exist"):
        catalogue.transaction(parts)
    held = catalogue.settings.expectation("shop/a", 1)
    catalogue.transaction([held, catalogue.jobs.put_command("web", {})])
    assert catalogue.settings.list("shop/")[0].value == 1
