"""Routes for the output of jobs. None is urgent, so they never share threads with heartbeats.

services/job_output.py checks the permissions.
"""

from __future__ import annotations

from .. import limits
from ..responses.common import Base64, HexId
from ..responses.resources import OutputChunkJson, OutputEndingJson, OutputWindowJson
from ..services.access_control.authorization import Actor
from ..services.catalogue import ResourceServices
from ..values.jobs.output_request import OutputRequest
from .declaration import operation
from .route import Retry


@operation(
    "POST /v1/job-logs/{name:.+}", permission="write on job", retry=Retry.SAFE, body="log request"
)
def poll_job_logs(
    node: ResourceServices,
    actor: Actor,
    name: str,
    *,
    machine: str,
    id: HexId,  # noqa: A002
    offset: int = 0,
    version: str = "current",
    follow: bool = False,
    tail_bytes: int = limits.OUTPUT_BYTES,
    close: bool = False,
) -> OutputChunkJson:
    """Return a replica's output from an offset on. Repeat it with one random id, then close it."""
    request = OutputRequest(name, machine, id, version, follow, tail_bytes)
    if not close:
        return node.nodes._output.poll(request, offset, actor)
    node.nodes._output.close(request, actor)
    return {"data": "", "ending": None, "silent_s": 0.0}


@operation(
    "POST /v1/node-logs/{name:.+}", permission="run on node", retry=Retry.SAFE, body="log chunk"
)
def post_node_logs(
    node: ResourceServices,
    actor: Actor,
    name: str,
    *,
    job: str,
    id: HexId,  # noqa: A002
    offset: int,
    data: Base64,
    ending: OutputEndingJson | None = None,
) -> OutputWindowJson:
    """Send a chunk of the output that a machine's agent was asked for."""
    return node.nodes._output.post(OutputRequest(job, name, id), offset, data, ending, actor)
