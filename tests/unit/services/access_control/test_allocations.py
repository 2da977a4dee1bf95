"""What an agent's token may read, and who may write the orchestrator's settings."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from heroctl_core import Actor, Denied, Policy, Rule
from heroctl_core.base.codec import pack
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.cluster_commands import PutBackupRecord
from heroctl_core.values.jobs.allocation import KEEP, Allocation, JobVersion, SecretStamp
from heroctl_core.values.jobs.spec import parse_job_spec

RUN = Rule("node", "n1", ("run",))
SETTINGS = Rule("setting", "*", ("*",))
SHARED = {"jobs": "billing, shop-*"}


def make_actor(*rules: Rule) -> Actor:
    return Actor("agent", (Policy("agent", rules),))


AGENT = make_actor(RUN)


def make_version(secret: str, number: int = 1) -> JobVersion:
    spec = {"run_by": "heroctl", "image": "web", "secrets": {"PASSWORD": secret}}
    return JobVersion(parse_job_spec("job", spec), {secret: SecretStamp(number, number)})


def place(
    catalogue: Catalogue,
    job: str,
    machine: str,
    version: JobVersion,
    stable: JobVersion | None = None,
    job_revision: int = 1,
) -> None:
    versions = {each.digest: each for each in (version, stable) if each}
    allocation = Allocation(
        job_revision, {machine: version.digest}, versions, version.digest, stable and stable.digest
    )
    catalogue.settings.put(f"heroctl/allocations/{job}", allocation.to_json())


def may_read(catalogue: Catalogue, name: str, actor: Actor = AGENT, **options: Any) -> bool:
    try:
        return catalogue.secrets.get(name, actor=actor, **options).value is not None
    except Denied:
        return False


@pytest.fixture
def placed(catalogue: Catalogue) -> Catalogue:
    """Place the job shop-web, which uses the secret db, on the node n1."""
    catalogue.members.confirm_upgrade()
    catalogue.secrets.put("db", "first", metadata=SHARED)
    place(catalogue, "shop-web", "n1", make_version("db"))
    return catalogue


def test_agent_reads_only_shared_secrets_of_its_own_jobs(placed: Catalogue) -> None:
    for name in ("elsewhere", "unused", "other-team"):
        placed.secrets.put(name, "x", metadata=SHARED)
    placed.secrets.put("private", "x")
    place(placed, "shop-db", "n2", make_version("elsewhere"))
    place(placed, "shop-thief", "n1", make_version("private"))
    place(placed, "blog", "n1", make_version("other-team"))
    place(placed, "shop-early", "n1", make_version("missing"))
    placed.settings.put("heroctl/allocations/shop-malformed", "unused")
    names = ["db", "elsewhere", "unused", "private", "other-team", "missing"]
    assert [name for name in names if may_read(placed, name)] == ["db"]
    placed.acl.put_policy("agent", [Rule("node", "n3", ("run",)), RUN])
    placed.acl.put_token("agent", ["agent"])
    assert [name for name in names if placed.acl.who("read", "secret", name)] == ["db"]
    assert placed.acl.can("agent", "read", "secret", "db").why == "rule 2 of policy agent allows it"
    assert not placed.acl.can("agent", "write", "secret", "db").allowed
    for read in (placed.secrets.history, placed.secrets.list):
        with pytest.raises(Denied):
            read("db", actor=AGENT)
    with pytest.raises(Denied):
        placed.watches.open("secrets/", actor=AGENT)


def test_access_ends_when_the_job_is_stopped_or_the_secret_is_unshared(placed: Catalogue) -> None:
    version = make_version("db")
    stopping = Allocation(1, {"n1": None}, {version.digest: version}, stable=version.digest)
    placed.settings.put("heroctl/allocations/shop-web", stopping.to_json())
    assert not may_read(placed, "db")
    place(placed, "shop-web", "n1", version)
    placed.secrets.put("db", "first", metadata={})
    assert not may_read(placed, "db") and not may_read(placed, "db", version=1)


def test_machine_that_keeps_its_previous_order_gains_no_secret(placed: Catalogue) -> None:
    version = make_version("db")
    versions = {version.digest: version}
    digest = version.digest
    keeping = Allocation(1, {"n1": KEEP, "n2": digest}, versions, digest, digest)
    placed.settings.put("heroctl/allocations/shop-web", keeping.to_json())
    assert not may_read(placed, "db")


def test_earlier_version_must_be_allocated_and_shared(placed: Catalogue) -> None:
    for number in range(2, 6):
        placed.secrets.put("db", str(number), metadata={} if number == 4 else SHARED)
    place(placed, "shop-web", "n1", make_version("db", 3), stable=make_version("db", 2))
    place(placed, "shop-api", "n1", make_version("db", 4))
    assert [n for n in range(1, 7) if may_read(placed, "db", version=n)] == [2, 3, 5]


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        ([Rule("node", "n*", ("run",))], True),
        ([Rule("node", "*", ("*",))], False),
        ([Rule("*", "n*", ("*",))], False),
        ([RUN, Rule("secret", "db", ("read",), "deny")], False),
        ([RUN, Rule("node", "n1", ("*",), "deny")], False),
    ],
)
def test_run_must_be_named_and_denials_win(
    placed: Catalogue, rules: list[Rule], is_allowed: bool
) -> None:
    assert may_read(placed, "db", make_actor(*rules)) is is_allowed
    placed.acl.put_policy("anonymous", rules)
    placed.acl.put_token("agent", ["anonymous"])
    for token in ("agent", "anonymous"):
        assert placed.acl.can(token, "read", "secret", "db").allowed is is_allowed
        assert (token in placed.acl.who("read", "secret", "db")) is is_allowed


def test_run_is_granted_only_by_those_who_have_it(catalogue: Catalogue) -> None:
    acl = Rule("acl", "*", ("write",))
    hidden = Rule("secret", "db", ("read",), "deny")
    for rules in ([Rule("node", "*", ("*",))], [RUN, hidden]):
        with pytest.raises(Denied, match="run node n1"):
            catalogue.acl.policies.put("new", [RUN], actor=make_actor(acl, *rules))
    catalogue.acl.policies.put("new", [RUN, hidden], actor=make_actor(acl, RUN, hidden))
    catalogue.acl.policies.put("other", [RUN], actor=make_actor(Rule("*", "*", ("*",))))


def test_allocation_from_before_the_upgrade_grants_nothing(catalogue: Catalogue) -> None:
    catalogue.secrets.put("db", "first", metadata=SHARED)
    place(catalogue, "shop-web", "n1", make_version("db"))
    assert (catalogue.upgraded_revision(), may_read(catalogue, "db")) == (0, False)
    revision = catalogue.members.confirm_upgrade()
    assert not may_read(catalogue, "db")
    place(catalogue, "shop-web", "n1", make_version("db"))
    assert may_read(catalogue, "db")
    assert catalogue.members.confirm_upgrade() == catalogue.upgraded_revision() == revision


def test_allocation_of_a_restored_job_grants_nothing(placed: Catalogue) -> None:
    restored = placed.view().revision
    placed.writer.write(PutBackupRecord("restored", pack({"revision": restored})), OPERATOR)
    assert not may_read(placed, "db")
    place(placed, "shop-web", "n1", make_version("db"), job_revision=restored)
    assert not may_read(placed, "db")
    place(placed, "shop-web", "n1", make_version("db"), job_revision=restored + 1)
    assert may_read(placed, "db")


WRITES: dict[str, Callable[[Catalogue, str, Actor], object]] = {
    "put": lambda c, name, actor: c.settings.put(name, 3, actor=actor),
    "delete": lambda c, name, actor: c.settings.delete(name, actor=actor),
    "revert": lambda c, name, actor: c.settings.revert(name, actor=actor),
    "submit": lambda c, name, actor: c.submit(c.settings.put_command(name, 3), actor).result(),
    "transaction": lambda c, name, actor: c.transaction(
        [c.settings.put_command("plain", 1), c.settings.delete_command(name)], actor=actor
    ),
}


@pytest.mark.parametrize("name", ["heroctl/allocations/web", "heroctl/drains/n1"])
@pytest.mark.parametrize("write", WRITES)
def test_scheduler_settings_need_write_on_operator(
    catalogue: Catalogue, name: str, write: str
) -> None:
    catalogue.settings.put(name, 1)
    revision = catalogue.settings.put(name, 2).revision
    with pytest.raises(Denied, match="needs write on operator"):
        WRITES[write](catalogue, name, make_actor(SETTINGS, RUN))
    assert catalogue.view().revision == revision
    WRITES[write](catalogue, name, make_actor(SETTINGS, Rule("operator", "*", ("write",))))


def test_only_a_machines_agent_publishes_what_it_runs(catalogue: Catalogue) -> None:
    catalogue.settings.put("heroctl/running/n1/web", 1, actor=make_actor(SETTINGS, RUN))
    with pytest.raises(Denied, match="needs run on node n2"):
        catalogue.settings.put("heroctl/running/n2/web", 1, actor=make_actor(SETTINGS, RUN))
