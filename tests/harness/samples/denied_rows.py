"""Rows of every kind, each with a marker in its content, for tests of deny rules."""

from __future__ import annotations

import base64
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from heroctl_core import CallStamp, Extension, NotFound, TableView
from heroctl_core.alerts.acknowledgements import Acknowledgements
from heroctl_core.alerts.alerts import Alerts
from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.base.clock import SystemClock
from heroctl_core.tasks.scheduling import TaskHolder, build_plan
from heroctl_core.values.jobs.allocation import ALLOCATIONS_PREFIX, RUNNING_PREFIX
from heroctl_core.values.jobs.status import JobStatus

from ..in_memory.memory_node import CLUSTER, MemoryNode

NAME: Final = "pay"
PATTERN: Final = "pay*"
HOLD: Final = "pay-hold"  # A lock whose holder, web-1, is not a secret.
JOB_COPIES: Final = (f"{ALLOCATIONS_PREFIX}{NAME}", f"{RUNNING_PREFIX}m1/{NAME}")
CRON: Final = "0 3 29 2 *"


def build_marker(resource: str) -> str:
    """Return the text that occurs only in the content of this resource type's rows."""
    return f"payhidden{resource}"


def shows_marker(text: str, resource: str) -> bool:
    """Return whether a response contains the marker of a resource type, as text or in base64."""
    marker = build_marker(resource)
    # The content of a role or token is a policy's name, and the audit log names what was written.
    text = text.replace(f"put policy {marker}", "")
    return marker in text or base64.b64encode(marker.encode()).decode() in text


def _apply(rows: TableView, payload: bytes, _: CallStamp) -> dict[str, bytes]:
    if not payload:
        raise ValueError(f"the row is {rows.get(NAME)!r}")
    return {NAME: payload}


EXTENSION: Final = Extension(NAME, _apply)


def _plant_job(node: MemoryNode, marker: str) -> None:
    spec = {"image": marker, "env": {"MERCHANT": marker}}
    node.jobs.put(NAME, spec | {"replicas": 2})
    node.jobs.put(NAME, spec, labels={"team": marker})
    node.jobs.put_status(NAME, {"message": marker})
    for setting in JOB_COPIES:
        node.settings.put(setting, {"spec": spec})


def _plant_setting(node: MemoryNode, marker: str) -> None:
    node.settings.put(NAME, [marker])
    node.settings.put(NAME, marker)


def _plant_policy(node: MemoryNode, marker: str) -> None:
    node.acl.put_policy(marker, [{"resource": "job", "name": "*", "actions": ["read"]}])
    node.acl.put_policy(NAME, [{"resource": "job", "name": marker, "actions": ["*"]}])


def _plant_lock(node: MemoryNode, marker: str) -> None:
    for name, holder in ((NAME, marker), (HOLD, "web-1")):
        with suppress(NotFound):
            node.locks.drop(name, now=True)
        node.locks.hold(name, holder=holder, note=marker, ttl_s=120)


def _plant_task(node: MemoryNode, marker: str) -> None:
    fence = node.locks.hold(f"task/{NAME}", holder="web-1", ttl_s=120).revision
    plan = build_plan(CRON, "UTC", None, "leave", 0, 1.0)
    node.tasks._claim(NAME, plan, TaskHolder(marker, fence))
    node.tasks.run(NAME)
    node.tasks._claim(NAME, plan, TaskHolder(marker, fence))


# The functions that store a row of each kind, in the order of their dependencies.
PLANTERS: Final[dict[str, Callable[[MemoryNode, str], object]]] = {
    "node": lambda node, marker: node.nodes.put(NAME, address=marker, labels={"hall": marker}),
    "policy": _plant_policy,
    "role": lambda node, marker: node.acl.roles.put(NAME, [marker]),
    "token": lambda node, marker: node.acl.put_token(NAME, [NAME], roles=[NAME]),
    "job": _plant_job,
    "secret": lambda node, marker: node.secrets.put(NAME, marker),
    "setting": _plant_setting,
    "ingress": lambda node, marker: node.ingress.put(NAME, host=marker, job=NAME, port=80),
    "metrics": lambda node, marker: node.metrics.append(
        NAME, [(node.replicator.time_ms(), 1.0)], labels={"team": marker}
    ),
    "lock": _plant_lock,
    "task": _plant_task,
    "extension": lambda node, marker: node.extensions[NAME].call(marker.encode()),
}


def raise_alerts(node: MemoryNode) -> None:
    """Raise the alerts that quote the status of a job and of a machine."""
    now_ms = node.replicator.clock_ms()
    facts = AlertFacts(
        now_ms=now_ms,
        since_ms=now_ms,
        node=CLUSTER,
        jobs={NAME: JobStatus("failed", 1, 1, 0, message=build_marker("job"))},
        agent_warnings={NAME: [build_marker("node")]},
    )
    node.alerts = Alerts(
        node.replicator,
        lambda _: facts,
        Acknowledgements(node.backups, CLUSTER),
        (),
        Path("unused"),
        SystemClock(),
        cluster=CLUSTER,
        node=CLUSTER,
    )
    node.alerts._evaluate()
    assert {"agent_warning", "job_rollout_failed"} <= {each.name for each in node.alerts.current}
