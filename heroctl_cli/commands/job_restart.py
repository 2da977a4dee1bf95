"""`heroctl job restart`: replace a job's replicas in an ordinary rollout."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from heroctl_core.base.formatting import quote_last_argument
from heroctl_core.errors import Conflict
from heroctl_core.values.jobs.status import derive_status

from ..cluster import connection
from ..cluster.job_status import RESTART_VARIABLE, get_managed_job
from ..cluster.names import add_name_argument
from ..terminal import output

if TYPE_CHECKING:
    pass


@click.command("restart", help="Replace a job's replicas in an ordinary rollout.")
@add_name_argument("job")
@connection.add_connection_options
def restart_job(addr: str | None, name: str) -> None:
    with connection.connect(addr) as client:
        job = get_managed_job(client, name)
        state = derive_status(job, client.restored_revision()).state
        if state == "held":
            message = f"job {name} is held since a restore, and may run in another version"
            raise Conflict(message, hint="release it first: heroctl job resume --all")
        if state == "failed":
            message = f"the last rollout of job {name} failed, and a restart would repeat it"
            hint = f"put a working spec, or: heroctl job revert {quote_last_argument(name)}"
            raise Conflict(message, hint=hint)
        env = {**job.spec.get("env", {}), RESTART_VARIABLE: datetime.now(UTC).isoformat()}
        spec = {**job.spec, "env": env}
        written = client.jobs.put(name, spec, labels=job.labels, expect=job.revision)
    result = {"kind": "job", "name": name, **written.to_json()}
    text = f"job {name}: restart requested; follow it with "
    text += f"heroctl job wait {quote_last_argument(name)}"
    output.print_result(result, text=lambda: output.print_line(text))
