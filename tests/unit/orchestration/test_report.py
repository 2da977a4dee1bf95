"""The parsing of agents' reports, which are not trusted."""

from __future__ import annotations

from heroctl_core.orchestration.report import Endpoint, MachineReport, ReplicaReport
from heroctl_core.values.jobs.allocation import JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec

SPEC = {"run_by": "heroctl", "image": "web:1", "ports": {"http": 80}}


def test_report_drops_malformed_parts() -> None:
    entry = ReplicaReport(1, "0" * 12, is_ready=True).to_json()
    entry |= {"error": "\x1b[2Jx", "endpoints": [[80, 20_000], [80, "1; evil"], [80, 0], [80]]}
    jobs = {"web": entry, "odd": {**entry, "version": "\n", "is_gone": True}, "../x": entry}
    report = MachineReport.from_json({"drivers": ["process", {}], "jobs": jobs})
    assert report == MachineReport(
        ("process",),
        {
            "web": ReplicaReport(1, "0" * 12, True, False, 0, " [2Jx", (Endpoint(80, 20_000),)),
            "odd": ReplicaReport(error="the agent's report is malformed"),
        },
    )


def test_published_version_must_match_the_reported_digest() -> None:
    version = JobVersion(parse_job_spec("web", SPEC), {})
    assert ReplicaReport(version=version.digest).verify_version("web", version.to_json()) == version
    assert ReplicaReport(version="0" * 12).verify_version("web", version.to_json()) is None
