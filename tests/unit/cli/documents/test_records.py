"""Tests for `apply --prune` with a set whose record spans several secrets."""

from __future__ import annotations

import json
from collections.abc import Iterable
from random import Random
from typing import Any

import pytest

from heroctl_cli.documents import records
from tests.harness.in_memory.memory_node import ServedNode


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit each secret of a set record to three resources."""
    monkeypatch.setattr(records, "_ROWS_PER_PART", 3)
    monkeypatch.setattr(records, "_SINGLE_PART_MAX_BYTES", 60)


def build_documents(names: Iterable[str], image: str = "web:1") -> str:
    """Return JSON for the named jobs, a policy, and a route to every third job."""
    list_job_names = [{"kind": "job", "name": name, "spec": {"image": image}} for name in names]
    route = {"kind": "ingress", "path": "/", "port": 80}
    routes = [
        {**route, "name": f"to-{job['name']}", "host": f"{job['name']}.example", "job": job["name"]}
        for job in list_job_names[::3]
    ]
    return json.dumps([{"kind": "policy", "name": "p", "rules": []}, *list_job_names, *routes])


def list_job_names(served: ServedNode) -> list[str]:
    return [job.name for job in served.node.jobs.list()]


@pytest.mark.slow
def test_cluster_follows_random_changes_to_the_set(cli: Any, served: ServedNode) -> None:
    random = Random(5)
    served.node.jobs.put("of-somebody-else", {})
    for image in ("web:1", "web:1", "web:2", "web:3", "web:3"):
        names = sorted(random.sample([f"j{n:02}" for n in range(24)], random.randrange(4, 20)))
        done = cli("apply", "--prune", "s", "--yes", "-f", "-", stdin=build_documents(names, image))
        assert done.code == 0, done.err
        assert list_job_names(served) == [*names, "of-somebody-else"]
        before = served.node.replicator.machine.revision
        again = cli("apply", "--prune", "s", "-f", "-", stdin=build_documents(names, image))
        assert again.out.startswith("unchanged: ") and again.err == ""
        assert served.node.replicator.machine.revision == before
    secrets = [secret.name for secret in served.node.secrets.list()]
    assert {"s.applied", "s.applied.2", "s.applied.3"} <= set(secrets)


@pytest.mark.slow
def test_partial_failure_records_only_what_was_written(
    cli: Any, served: ServedNode, late: Any
) -> None:
    names = [f"j{n:04}" for n in range(600)]
    late(lambda: served.node.jobs.put("j0599", {"of": "somebody else"}))
    done = cli("apply", "--prune", "s", "-f", "-", stdin=build_documents(names))
    assert done.code == 14 and len(list_job_names(served)) == 499
    done = cli("apply", "--prune", "s", "--yes", "-f", "-", stdin=build_documents(["j0000"]))
    assert done.code == 0, done.err
    assert list_job_names(served) == ["j0000", "j0599"]


def test_resource_adopted_by_another_large_set_is_not_pruned(cli: Any, served: ServedNode) -> None:
    """This also holds when the resource is not listed in the record's first secret."""
    names = [f"j{n}" for n in range(9)]
    texts = [f"kind: job\nname: {name}\nspec: {{}}\n" for name in names]
    assert cli("apply", "--prune", "one", "-f", "-", stdin="---\n".join(texts)).code == 0
    assert cli("apply", "--prune", "two", "-f", "-", stdin="---\n".join(texts[1:])).code == 0
    done = cli("apply", "--prune", "one", "-f", "-", stdin=texts[0])
    assert (done.code, done.err) == (0, ""), done.err
    assert list_job_names(served) == names


def test_record_written_by_an_older_cli_is_accepted(cli: Any, served: ServedNode) -> None:
    """An older CLI writes only the first secret, without a reference to the others."""
    names = [f"j{n}" for n in range(9)]
    assert cli("apply", "--prune", "s", "-f", "-", stdin=build_documents(names)).code == 0
    served.node.secrets.put("s.applied", "{}", metadata={})
    done = cli("apply", "--prune", "s", "--yes", "-f", "-", stdin=build_documents(names[:7]))
    assert done.code == 0, done.err
    assert list_job_names(served) == names[:7]
