"""`apply --prune` of a set whose record needs several secrets."""

from __future__ import annotations

import json
from collections.abc import Iterable
from random import Random
from typing import Any

import pytest

from heroctl_cli.documents import records
from tests.harness.memory_node import ServedNode


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A secret has room for three rows."""
    monkeypatch.setattr(records, "_ROWS_PER_PART", 3)
    monkeypatch.setattr(records, "_SINGLE_PART_MAX_BYTES", 60)


def folder(names: Iterable[str], image: str = "web:1") -> str:
    """Jobs of these names, a policy, and a route to each third job."""
    jobs = [{"kind": "job", "name": name, "spec": {"image": image}} for name in names]
    route = {"kind": "ingress", "path": "/", "port": 80}
    routes = [
        {**route, "name": f"to-{job['name']}", "host": f"{job['name']}.example", "job": job["name"]}
        for job in jobs[::3]
    ]
    return json.dumps([{"kind": "policy", "name": "p", "rules": []}, *jobs, *routes])


def jobs(served: ServedNode) -> list[str]:
    """The names of those that are there."""
    return [job.name for job in served.node.jobs.list()]


def test_whatever_a_folder_becomes_the_cluster_follows(cli: Any, served: ServedNode) -> None:
    """Rows come, change and go; the record knows all, and a second apply writes nothing."""
    random = Random(5)
    served.node.jobs.put("of-somebody-else", {})
    for image in ("web:1", "web:1", "web:2", "web:3", "web:3"):
        names = sorted(random.sample([f"j{n:02}" for n in range(24)], random.randrange(4, 20)))
        done = cli("apply", "--prune", "s", "--yes", "-f", "-", stdin=folder(names, image))
        assert done.code == 0, done.err
        assert jobs(served) == [*names, "of-somebody-else"]
        before = served.node.replicator.machine.revision
        again = cli("apply", "--prune", "s", "-f", "-", stdin=folder(names, image))
        assert again.out.startswith("unchanged: ") and again.err == ""
        assert served.node.replicator.machine.revision == before
    secrets = [secret.name for secret in served.node.secrets.list()]
    assert {"s.applied", "s.applied.2", "s.applied.3"} <= set(secrets)


def test_an_error_halfway_leaves_a_true_record(cli: Any, served: ServedNode, late: Any) -> None:
    """What was written before it can be pruned; what was not is nobody's."""
    names = [f"j{n:04}" for n in range(600)]
    late(lambda: served.node.jobs.put("j0599", {"of": "somebody else"}))
    done = cli("apply", "--prune", "s", "-f", "-", stdin=folder(names))
    assert done.code == 14 and len(jobs(served)) == 499
    done = cli("apply", "--prune", "s", "--yes", "-f", "-", stdin=folder(["j0000"]))
    assert done.code == 0, done.err
    assert jobs(served) == ["j0000", "j0599"]


def test_a_row_of_another_large_set_is_that_sets(cli: Any, served: ServedNode) -> None:
    """Also when the secret that tells of it is not the first."""
    names = [f"j{n}" for n in range(9)]
    texts = [f"kind: job\nname: {name}\nspec: {{}}\n" for name in names]
    assert cli("apply", "--prune", "one", "-f", "-", stdin="---\n".join(texts)).code == 0
    assert cli("apply", "--prune", "two", "-f", "-", stdin="---\n".join(texts[1:])).code == 0
    done = cli("apply", "--prune", "one", "-f", "-", stdin=texts[0])
    assert (done.code, done.err) == (0, ""), done.err
    assert jobs(served) == names


def test_a_record_that_an_older_command_line_wrote_is_taken_up(
    cli: Any, served: ServedNode
) -> None:
    """It reads and writes the first secret only, which then says nothing of the others."""
    names = [f"j{n}" for n in range(9)]
    assert cli("apply", "--prune", "s", "-f", "-", stdin=folder(names)).code == 0
    served.node.secrets.put("s.applied", "{}")
    done = cli("apply", "--prune", "s", "--yes", "-f", "-", stdin=folder(names[:7]))
    assert done.code == 0, done.err
    assert jobs(served) == names[:7]
