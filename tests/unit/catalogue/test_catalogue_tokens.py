"""Tokens: what they open, when they no longer do, and what is kept of them."""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.catalogue.access_control.authorization import Rule
from heroctl_core.catalogue.access_control.tokens import derive_accessor, format_token
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import CommandRejected, ReadOnly
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator


def test_a_token_opens_what_its_policies_allow(catalogue: Catalogue) -> None:
    """The text is shown once; the actor has the policies as they are now."""
    catalogue.acl.put_policy("ci", [Rule("job", "web-*", ("read", "write"))])
    made = catalogue.acl.put_token("bot", ["ci"])
    assert made.text is not None
    assert re.fullmatch(r"heroctl_[0-9a-f]{16}_[A-Za-z0-9_-]{43}", made.text)
    assert made.text not in repr(made)
    bot = catalogue.acl.authenticate(made.text, source="10.0.0.9")
    assert (bot.name, bot.source, bot.operator) == ("bot", "10.0.0.9", False)
    catalogue.jobs.put("web-1", {}, actor=bot)
    with pytest.raises(CommandRejected, match="bot may not write job api"):
        catalogue.jobs.put("api", {}, actor=bot)
    catalogue.acl.put_policy("ci", [])
    bot = catalogue.acl.authenticate(made.text)
    assert not bot.may("read", "job", "web-1")


def test_only_the_hash_of_a_token_is_kept(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """Neither the text nor its secret is in the state."""
    made = catalogue.acl.put_token("bot", [])
    assert made.text is not None
    secret = made.text.rpartition("_")[2].encode()
    row = replicator.machine.get("acl", f"token/{made.accessor}")
    assert row is not None
    assert secret not in row


def test_a_refusal_names_the_token(catalogue: Catalogue) -> None:
    """The state knows it by its accessor, which says nothing to somebody who mistyped a name."""
    tokens = catalogue.acl.tokens
    tokens.put("bot", [])
    with pytest.raises(CommandRejected, match=r"^token bto does not exist$"):
        tokens.delete("bto")
    with pytest.raises(CommandRejected, match=r"^token bot is at revision 1, not at 7$"):
        tokens.delete("bot", expect=7)
    with pytest.raises(CommandRejected, match=r"^token bot is at revision 1, not at 7$"):
        tokens.put("bot", [], expect=7)


def test_a_token_is_changed_under_its_name(catalogue: Catalogue) -> None:
    """A second put changes policies and expiry, keeps the secret and shows no text."""
    catalogue.acl.put_policy("ci", [])
    made = catalogue.acl.put_token("bot", [])
    again = catalogue.acl.put_token("bot", ["ci"])
    assert again.text is None
    assert made.text is not None
    assert [each.name for each in catalogue.acl.authenticate(made.text).policies] == ["ci"]
    assert catalogue.acl.get_token("bot").policies == ("ci",)
    assert [token.name for token in catalogue.acl.list_tokens()] == ["bot"]


def test_a_retry_never_hides_that_the_text_is_lost(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An earlier try made the token with another secret: the retry neither shows its own, nor is it
    content with a change. The retry of a change is."""
    request_id = catalogue.writer.new_request_id()
    find = catalogue.reader.find
    catalogue.acl.put_token("bot", [], request_id=request_id)
    with pytest.raises(CommandRejected, match="created by an earlier attempt"):
        catalogue.acl.put_token("bot", [], request_id=request_id)
    seen: list[str] = []

    def find_late(kind: str, key: str, consistency: Any) -> Any:
        """The row as the retry sees it when its first try is still on its way."""
        seen.append(consistency)
        return find(kind, key, consistency) if consistency == "stale" else None

    monkeypatch.setattr(catalogue.reader, "find", find_late)
    with pytest.raises(CommandRejected, match="created by an earlier attempt") as caught:
        catalogue.acl.put_token("bot", [], request_id=request_id)
    assert caught.value.reason == "conflict"
    assert seen == ["linearizable", "stale"]
    monkeypatch.undo()
    change = catalogue.writer.new_request_id()
    changed = catalogue.acl.put_token("bot", [], expires_ms=2**50, request_id=change)
    assert catalogue.acl.put_token("bot", [], expires_ms=2**50, request_id=change) == changed


def test_a_token_expires_to_the_millisecond(catalogue: Catalogue, clock: ManualClock) -> None:
    """It opens until its time and not at it; the message says when that was."""
    made = catalogue.acl.put_token("bot", [], expires_ms=clock.time_ms() + 2)
    assert made.text is not None
    clock.advance(0.001)
    catalogue.acl.authenticate(made.text)
    clock.advance(0.001)
    with pytest.raises(CommandRejected, match="token bot expired at 2023-11-14T22:13:20Z"):
        catalogue.acl.authenticate(made.text)


def test_a_token_with_endless_rules_opens_nothing(catalogue: Catalogue) -> None:
    """Each is looked at for each row: a list for 13 200 of them kept a node busy for minutes."""
    acl, rule = catalogue.acl, {"resource": "job", "name": "*", "actions": ["read"]}
    acl.put_policy("most", [rule] * limits.TOKEN_RULES)
    acl.put_policy("more", [rule])
    text = acl.put_token("web", ["most"]).text
    assert text is not None and acl.authenticate(text).may("read", "job", "web")
    acl.put_token("web", ["most", "more"])
    with pytest.raises(CommandRejected, match="more than 1000 rules"):
        acl.authenticate(text)


def test_a_revoked_token_opens_nothing(catalogue: Catalogue) -> None:
    """After delete the text is not valid, and a new token of that name has another text."""
    made = catalogue.acl.put_token("bot", [])
    catalogue.acl.delete_token("bot")
    assert made.text is not None
    with pytest.raises(CommandRejected, match="the token is not valid"):
        catalogue.acl.authenticate(made.text)
    again = catalogue.acl.put_token("bot", [])
    assert again.text not in (None, made.text)
    with pytest.raises(CommandRejected, match="the token is not valid"):
        catalogue.acl.authenticate(made.text)


def test_wrong_texts_are_denied_alike(catalogue: Catalogue) -> None:
    """The answer does not tell a wrong accessor from a wrong secret or a wrong form."""
    made = catalogue.acl.put_token("bot", [])
    assert made.text is not None
    texts = [
        "",
        "heroctl",
        "heroctl_" + "a" * 16,
        format_token(made.accessor, bytes(32)),
        format_token("0" * 16, b"x" * 32),
        made.text[:-1],
        made.text + "A",
        made.text + "\n",
        made.text.upper(),
        "heroctl_ci/../x_" + "A" * 43,
    ]
    for text in texts:
        with pytest.raises(CommandRejected) as caught:
            catalogue.acl.authenticate(text)
        assert (caught.value.reason, caught.value.message) == ("denied", "the token is not valid")


def test_tokens_are_recognised_without_a_quorum(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """In READ_ONLY a token still opens stale reads."""
    made = catalogue.acl.put_token("bot", [])
    replicator.go_read_only()
    assert made.text is not None
    assert catalogue.acl.authenticate(made.text).name == "bot"


def test_the_first_token_is_made_once(catalogue: Catalogue) -> None:
    """It may do everything; a second bootstrap is a conflict and changes nothing."""
    made = catalogue.acl.bootstrap()
    assert made.text is not None
    first = catalogue.acl.authenticate(made.text)
    assert first.may("restore", "snapshot", "any")
    assert not first.operator
    with pytest.raises(CommandRejected) as caught:
        catalogue.acl.bootstrap()
    assert caught.value.reason == "conflict"
    assert caught.value.hint is not None
    catalogue.acl.authenticate(made.text)


def test_a_bootstrap_that_was_killed_goes_on(catalogue: Catalogue) -> None:
    """A policy without its token, left by a kill in between, does not block the next try."""
    catalogue.acl.put_policy("operator", [])
    made = catalogue.acl.bootstrap()
    assert made.text is not None
    assert catalogue.acl.authenticate(made.text).may("write", "job", "web")


def test_accessors_follow_from_names() -> None:
    """Fixed for ever: tokens in old archives are found by it."""
    assert derive_accessor("ci") == sha256(b"heroctl token ci").hexdigest()[:16]
    assert derive_accessor("ci") != derive_accessor("cj")


def test_a_node_that_is_behind_makes_sure_before_it_denies_a_token(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """And says try again when it cannot; what it knows needs nobody."""
    catalogue.acl.put_policy("look", [{"resource": "job", "name": "*", "actions": ["read"]}])
    text = str(catalogue.acl.put_token("bot", ["look"]).text)
    replicator.fall_behind()
    assert catalogue.acl.authenticate(text).may("read", "job", "web")
    replicator.go_read_only()
    assert catalogue.acl.authenticate(text).name == "bot"
    replicator.fall_behind()
    with pytest.raises(ReadOnly):
        catalogue.acl.authenticate(text)
