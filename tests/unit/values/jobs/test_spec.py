"""Checks of the spec of a job, and of its allocation and status."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import Invalid
from heroctl_core.values.jobs.allocation import Allocation, JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec
from heroctl_core.values.jobs.status import JobStatus

SPEC = {"run_by": "heroctl", "image": "web:1", "ports": {"http": 80}}


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"replica": 2}, "did you mean replicas?"),
        ({"update": {"deadline": 5}}, "did you mean deadline_s?"),
        ({"schedule": "* * * * *"}, "heroctl task serve"),
        ({"replicas": True}, "spec.replicas must be an integer"),
        ({"replicas": 1, "machines": ["a"]}, "both machines and replicas"),
        ({"machines": ["a", "a"]}, "machine a twice"),
        ({"machines": "a"}, "not a list"),
        ({"volumes": [{"name": "data", "path": "/data"}]}, "needs machines"),
        ({"machines": ["a"], "volumes": [{"name": "/etc", "path": "/data"}]}, "volumes[0].name"),
        ({"machines": ["a"], "volumes": [{"name": "data", "path": "/data:z"}]}, "absolute path"),
        ({"secret_files": {"/run/../key": "key"}}, "absolute path"),
        ({"image": "--privileged"}, "spec.image must be"),
        ({"image": "dir:/etc"}, "spec.image must be"),
        ({"image": "oci-archive:other.tar"}, "spec.image must be"),
        ({"env": {"PORT": 80}}, "put it in quotes"),
        ({"env": {"KEY": "hunter2\n"}}, "spec.env.KEY must be a single line"),
        ({"env": {"KEY": ""}, "secrets": {"KEY": "key"}}, "variable KEY twice"),
        ({"health": {"port": "web"}}, "no port named web"),
        ({"host_ports": {"http": 65536}}, "from 1 to 65535"),
        ({"update": {"deadline_s": 10}}, "greater than min_healthy_s"),
        ({"resources": {"cpu": 1}}, "allowed: memory_mb"),
    ],
)
def test_invalid_spec_is_refused_with_its_key(keys: dict[str, Any], message: str) -> None:
    with pytest.raises(Invalid) as caught:
        parse_job_spec("web", {**SPEC, **keys})
    assert message in caught.value.message
    assert "hunter2" not in caught.value.message


@pytest.mark.parametrize("keys", [{"secret_files": {"/key": "k"}}, {"resources": {"memory_mb": 9}}])
def test_process_job_is_refused_what_only_a_container_has(keys: dict[str, Any]) -> None:
    with pytest.raises(Invalid, match="need a container"):
        parse_job_spec("web", {"run_by": "heroctl", "command": ["true"], **keys})


def test_version_digest_is_stable_across_releases() -> None:
    """A different digest would restart every job on an upgrade."""
    assert JobVersion(parse_job_spec("web", SPEC), {}).digest == "394f064e42b1"


def test_allocation_needs_a_valid_job_name() -> None:
    """An agent uses the name for a file."""
    with pytest.raises(Invalid, match="malformed"):
        Allocation.from_json("a/b", Allocation(1, {"m1": None}).to_json())


def test_status_with_a_boolean_count_is_not_the_schedulers() -> None:
    """A sample with the value True would make Prometheus reject all metrics."""
    assert JobStatus.from_json(JobStatus("stable", 1, True, 1).to_json()) is None
