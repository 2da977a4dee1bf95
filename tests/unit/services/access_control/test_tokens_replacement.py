"""Replacing a token's secret, and the names that the audit log records for revocations."""

from __future__ import annotations

import pwd

import pytest

from heroctl_core import Actor, Conflict, Denied, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.audit import Audit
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
