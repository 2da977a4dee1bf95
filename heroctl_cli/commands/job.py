"""`heroctl job`: manage job definitions."""

from __future__ import annotations

import click

from heroctl_core import build_path

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..documents import reading
from ..resource import build_resource_group
from ..terminal import output


@click.command(
    "status", help="Set a job's observed status. The status is a mapping with arbitrary keys."
)
@add_name_argument("job")
@reading.add_source_option(metavar="FILE|-")
@connection.add_connection_options
def _set_job_status(addr: str | None, name: str, sources: tuple[str, ...]) -> None:
    status = reading.load_mapping(sources)
    with connection.connect(addr) as client:
        response = client.request(
            "PUT", build_path("job-status", name), body={"status": status}
        ).body
    result = {"kind": "job", "name": name, **response}
    output.print_result(result, text=lambda: output.print_line(f"job {name}: status written"))


command = build_resource_group(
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
