"""`heroctl job`: manage job definitions."""

from __future__ import annotations

import click

from heroctl_core.client.http_client import build_path

from ..cluster import connection
from ..cluster.names import name_argument
from ..documents import reading
from ..resource import group
from ..terminal import output


@click.command(
    "status", help="Set a job's observed status. The status is a mapping with arbitrary keys."
)
@name_argument("job")
@reading.source_option(metavar="FILE|-")
@connection.online
def _set_job_status(addr: str | None, name: str, sources: tuple[str, ...]) -> None:
    status = reading.read_map(sources)
    with connection.connect(addr) as client:
        response = client.write("PUT", build_path("job-status", name), {"status": status}).body
    result = {"kind": "job", "name": name, **response}
    output.emit(result, text=lambda: output.line(f"job {name}: status written"))


command = group(
    "job",
    "Manage job definitions, which describe what should run.",
    {
        "IMAGE": "spec.image",
        "REPLICAS": "spec.replicas",
        "LABELS": "labels",
        "STATUS": "meta.status",
    },
)
command.add_command(_set_job_status)
