"""Replacing a token's secret, and the names that the audit log records for revocations."""

from __future__ import annotations

import pwd
from dataclasses import replace
from typing import Any

import pytest

from heroctl_core import Actor, Conflict, Denied, NotApplied, Rule
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.state.audit import Audit
from heroctl_core.state.envelope import SCHEMA, required_schema
from tests.harness.in_memory.replicator import InMemoryReplicator


def test_replace_needs_the_permissions_of_the_token(catalogue: Catalogue) -> None:
    acl = catalogue.acl
    acl.bootstrap()
    acl.put_policy("desk", [Rule("acl", "*", ("write",))])
    desk = acl.authenticate(str(acl.put_token("desk", ["desk"]).text))
    with pytest.raises(Denied, match="involves a permission"):
        acl.tokens.replace("operator", actor=desk)
    assert acl.tokens.replace("desk", actor=desk).text


def test_repeated_request_returns_no_unusable_secret(catalogue: Catalogue) -> None:
    catalogue.acl.put_token("ci")
    first = catalogue.acl.tokens.replace("ci", request_id="once")
    with pytest.raises(Conflict, match="replaced by an earlier attempt"):
        catalogue.acl.tokens.replace("ci", request_id="once")
    assert catalogue.acl.authenticate(str(first.text))


def test_audit_log_stores_the_names_of_the_user_and_the_deleted_token(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    user = next(entry for entry in pwd.getpwall() if entry.pw_uid)
    actor = Actor(f"local:{user.pw_uid}", operator=True, source="local:0")
    accessor = catalogue.acl.put_token("bob").accessor
    replicator.machine.audit = Audit()  # A recovered cluster has no record of the creation.
    revision = catalogue.acl.delete_token("bob", actor=actor).revision
    [record] = catalogue.audit.list()
    assert (record.actor, record.source, record.actor_name) == (actor.name, "local:0", user.pw_name)
    assert record.what == (f"delete token {accessor}",)
    assert record.description == f"delete token bob ({accessor})"
    assert catalogue.audit.authors([revision]) == {revision: actor.name}


@pytest.mark.parametrize("known_as_outdated", [(), ("node-2",)])
def test_older_member_never_blocks_a_revocation(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    monkeypatch: pytest.MonkeyPatch,
    known_as_outdated: tuple[str, ...],
) -> None:
    write = replicator.write

    def refuse_newest_schema(command: bytes, *rest: Any) -> Any:
        if required_schema(command) == SCHEMA:
            assert not known_as_outdated
            raise NotApplied("node node-2 supports only schema 10")
        return write(command, *rest)

    status = replace(replicator.status(), _schemas=tuple((name, 10) for name in known_as_outdated))
    monkeypatch.setattr(replicator, "status", lambda: status)
    monkeypatch.setattr(replicator, "write", refuse_newest_schema)
    accessor = catalogue.acl.put_token("bob").accessor
    catalogue.acl.tokens.replace("bob")
    catalogue.acl.delete_token("bob")
    assert catalogue.audit.list()[-1].description == f"delete token bob ({accessor})"
