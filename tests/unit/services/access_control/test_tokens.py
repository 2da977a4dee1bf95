"""Tokens: creation, authentication, expiry, revocation and storage."""

from __future__ import annotations

import base64
import re
from hashlib import sha256
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.errors import CommandRejected, ReadOnly
from heroctl_core.services.access_control.authorization import Rule
from heroctl_core.services.access_control.tokens import derive_accessor, format_token
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.reads import LOCAL
from heroctl_core.state.machine import StateMachine
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator


def test_token_authenticates_with_its_current_policies(catalogue: Catalogue) -> None:
    catalogue.acl.put_policy("ci", [Rule("job", "web-*", ("read", "write"))])
    created = catalogue.acl.put_token("bot", ["ci"])
    assert created.text is not None
    assert re.fullmatch(r"heroctl_[0-9a-f]{16}_[A-Za-z0-9_-]{43}", created.text)
    assert created.text not in repr(created)
    bot = catalogue.acl.authenticate(created.text, source="10.0.0.9")
    assert (bot.name, bot.source, bot.operator) == ("bot", "10.0.0.9", False)
    catalogue.jobs.put("web-1", {}, actor=bot)
    with pytest.raises(CommandRejected, match="bot may not write job api"):
        catalogue.jobs.put("api", {}, actor=bot)
    catalogue.acl.put_policy("ci", [])
    bot = catalogue.acl.authenticate(created.text)
    assert not bot.may("read", "job", "web-1")


def test_token_that_is_extended_during_the_cleanup_is_kept(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    """The cleanup reads the local state, which does not have the extension yet."""
    tokens = catalogue.acl.tokens
    expires_ms = clock.time_ms() + 1000
    tokens.put("extended", expires_ms=expires_ms)
    tokens.put("forgotten", expires_ms=expires_ms)
    view = replicator.machine.view()
    earlier = StateMachine()
    earlier.load(view.rows(), revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    tokens.put("extended", expires_ms=expires_ms + 60_000)
    replicator.fall_behind(earlier)
    tokens._delete_expired(lambda token: token["expires_ms"] <= expires_ms)
    assert [token.name for token in tokens.page()] == ["extended"]


def test_token_secret_is_not_stored(catalogue: Catalogue, replicator: InMemoryReplicator) -> None:
    created = catalogue.acl.put_token("bot", [])
    assert created.text is not None
    encoded = created.text.split("_", 2)[2]  # The secret itself can contain underscores.
    secret = base64.urlsafe_b64decode(encoded + "=")
    assert format_token(created.accessor, secret) == created.text
    row = replicator.machine.get("acl", f"token/{created.accessor}")
    assert row is not None
    assert secret not in row
    assert encoded.encode() not in row


def test_rejection_names_the_token_instead_of_its_accessor(catalogue: Catalogue) -> None:
    tokens = catalogue.acl.tokens
    tokens.put("bot", [])
    with pytest.raises(CommandRejected, match=r"^token bto does not exist$"):
        tokens.delete("bto")
    with pytest.raises(CommandRejected, match=r"^token bot is at revision 1, not at 7$"):
        tokens.delete("bot", expect=7)
    with pytest.raises(CommandRejected, match=r"^token bot is at revision 1, not at 7$"):
        tokens.put("bot", [], expect=7)


def test_updating_a_token_keeps_its_secret(catalogue: Catalogue) -> None:
    catalogue.acl.put_policy("ci", [])
    created = catalogue.acl.put_token("bot", [])
    again = catalogue.acl.put_token("bot", ["ci"])
    assert again.text is None
    assert created.text is not None
    assert [item.name for item in catalogue.acl.authenticate(created.text).policies] == ["ci"]
    assert catalogue.acl.get_token("bot").policies == ("ci",)
    assert [token.name for token in catalogue.acl.list_tokens()] == ["bot"]


def test_retried_creation_reports_that_the_token_text_is_lost(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first attempt used another secret. Retrying an update succeeds normally."""
    request_id = catalogue.writer.new_request_id()
    find = catalogue.reader.find
    catalogue.acl.put_token("bot", [], request_id=request_id)
    with pytest.raises(CommandRejected, match="created by an earlier attempt"):
        catalogue.acl.put_token("bot", [], request_id=request_id)
    seen: list[object] = []

    def find_late(kind: str, key: str, consistency: Any) -> Any:
        """Simulate a read while the first attempt is still in flight."""
        seen.append(consistency)
        return find(kind, key, consistency) if consistency is LOCAL else None

    monkeypatch.setattr(catalogue.reader, "find", find_late)
    with pytest.raises(CommandRejected, match="created by an earlier attempt") as caught:
        catalogue.acl.put_token("bot", [], request_id=request_id)
    assert caught.value.reason == "conflict"
    assert seen == ["linearizable", LOCAL]
    monkeypatch.undo()
    change = catalogue.writer.new_request_id()
    changed = catalogue.acl.put_token("bot", [], expires_ms=2**50, request_id=change)
    assert catalogue.acl.put_token("bot", [], expires_ms=2**50, request_id=change) == changed


def test_token_expires_at_the_exact_millisecond(catalogue: Catalogue, clock: ManualClock) -> None:
    created = catalogue.acl.put_token("bot", [], expires_ms=clock.time_ms() + 2)
    assert created.text is not None
    clock.advance(0.001)
    catalogue.acl.authenticate(created.text)
    clock.advance(0.001)
    with pytest.raises(CommandRejected, match="token bot expired at 2023-11-14T22:13:20Z"):
        catalogue.acl.authenticate(created.text)


def test_token_with_too_many_rules_is_rejected(catalogue: Catalogue) -> None:
    """Rules are checked for each row, so 13,200 of them kept a node busy for minutes."""
    acl = catalogue.acl
    rule = {"resource": "job", "name": "*", "actions": ["read"]}
    acl.put_policy("most", [rule] * limits.TOKEN_RULES)
    acl.put_policy("more", [rule])
    text = acl.put_token("web", ["most"]).text
    assert text is not None and acl.authenticate(text).may("read", "job", "web")
    acl.roles.put("team", ["most", "more"])
    for name in ("web", "new"):
        with pytest.raises(CommandRejected, match="have 1001 rules, and the limit is 1000"):
            acl.put_token(name, ["most", "more"])
        with pytest.raises(CommandRejected, match="have 1001 rules, and the limit is 1000"):
            acl.tokens.put_command(name, roles=["team"])
    acl.roles.put("team", ["most"])
    acl.put_token("web", ["most"], roles=["team"])  # A policy counts once.
    assert acl.authenticate(text).may("read", "job", "web")
    acl.roles.put("team", ["more"])
    with pytest.raises(CommandRejected, match="more than 1000 rules"):
        acl.authenticate(text)
    assert acl.tokens.replace("web").text


def test_revoked_token_stays_invalid_after_its_name_is_reused(catalogue: Catalogue) -> None:
    created = catalogue.acl.put_token("bot", [])
    catalogue.acl.delete_token("bot")
    assert created.text is not None
    with pytest.raises(CommandRejected, match="the token is not valid"):
        catalogue.acl.authenticate(created.text)
    again = catalogue.acl.put_token("bot", [])
    assert again.text not in (None, created.text)
    with pytest.raises(CommandRejected, match="the token is not valid"):
        catalogue.acl.authenticate(created.text)


def test_all_invalid_tokens_get_the_same_error(catalogue: Catalogue) -> None:
    created = catalogue.acl.put_token("bot", [])
    assert created.text is not None
    texts = [
        "",
        "heroctl",
        "heroctl_" + "a" * 16,
        format_token(created.accessor, bytes(32)),
        format_token("0" * 16, b"x" * 32),
        created.text[:-1],
        created.text + "A",
        created.text + "\n",
        created.text.upper(),
        "heroctl_ci/../x_" + "A" * 43,
    ]
    for text in texts:
        with pytest.raises(CommandRejected) as caught:
            catalogue.acl.authenticate(text)
        assert (caught.value.reason, caught.value.message) == ("denied", "the token is not valid")


def test_token_authenticates_without_a_quorum(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    created = catalogue.acl.put_token("bot", [])
    replicator.go_read_only()
    assert created.text is not None
    assert catalogue.acl.authenticate(created.text).name == "bot"


def test_bootstrap_creates_a_full_access_token_only_once(catalogue: Catalogue) -> None:
    created = catalogue.acl.bootstrap()
    assert created.text is not None
    first = catalogue.acl.authenticate(created.text)
    assert first.may("restore", "snapshot", "any")
    assert not first.operator
    with pytest.raises(CommandRejected) as caught:
        catalogue.acl.bootstrap()
    assert caught.value.reason == "conflict"
    assert caught.value.hint is not None
    catalogue.acl.authenticate(created.text)


def test_bootstrap_resumes_after_an_interruption(catalogue: Catalogue) -> None:
    """A crash may leave the policy behind without its token."""
    catalogue.acl.put_policy("operator", [])
    created = catalogue.acl.bootstrap()
    assert created.text is not None
    assert catalogue.acl.authenticate(created.text).may("write", "job", "web")


def test_accessor_derivation_is_stable() -> None:
    """Tokens in old archives are looked up by their accessor."""
    assert derive_accessor("ci") == sha256(b"heroctl token ci").hexdigest()[:16]
    assert derive_accessor("ci") != derive_accessor("cj")


def test_lagging_node_catches_up_before_denying_a_token(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """If it cannot, it raises a retryable error. Known tokens need no quorum."""
    catalogue.acl.put_policy("look", [{"resource": "job", "name": "*", "actions": ["read"]}])
    text = str(catalogue.acl.put_token("bot", ["look"]).text)
    replicator.fall_behind()
    assert catalogue.acl.authenticate(text).may("read", "job", "web")
    replicator.go_read_only()
    assert catalogue.acl.authenticate(text).name == "bot"
    replicator.fall_behind()
    with pytest.raises(ReadOnly):
        catalogue.acl.authenticate(text)
