"""`heroctl ingress forget`: stop waiting for a proxy that is gone."""

from __future__ import annotations

import click

from ..cluster import connection
from ..terminal import output


@click.command(
    "forget",
    help="Stop waiting for the proxy NAME in rollouts. Stop its writer first, or it registers the "
    "proxy again.",
)
@click.argument("name")
@connection.add_connection_options
def forget_proxy(addr: str | None, name: str) -> None:
    """Delete the record of a proxy."""
    from heroctl_core.values.jobs.proxy_record import PROXIES_PREFIX

    with connection.connect(addr) as client:
        client.settings.delete(PROXIES_PREFIX + name)
    output.print_result({"proxy": name}, text=lambda: output.print_line(f"forgot proxy {name}"))
