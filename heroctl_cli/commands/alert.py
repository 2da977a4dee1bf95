"""`heroctl alert`: list and acknowledge active alerts, and test notification channels."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import ChannelError, ConfigError

from ..cluster import connection
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import ActiveAlertJson


@click.command("test", help="Send a test message to each of a node's alert channels.")
@connection.add_connection_options
def _test_alert_channels(addr: str | None) -> None:
    with connection.connect(addr) as client:
        channels = TypedApi(client).test_alerts()["channels"]
    if not channels:
        raise ConfigError(
            "no alert channel is configured",
            hint="add one to alerts, in the node's configuration or in the arguments of open()",
        )
    rows = [[channel["name"], channel["problem"] or "ok"] for channel in channels]
    output.print_result(channels, text=lambda: output.print_table(["CHANNEL", "RESULT"], rows))
    failed = [channel["name"] for channel in channels if channel["problem"]]
    if failed:
        raise ChannelError(
            f"{len(failed)} of {len(channels)} alert channels failed: {', '.join(failed)}"
        )


@click.command("list", help="List active alerts with their recommended actions.")
@connection.add_connection_options
def _list_alerts(addr: str | None) -> None:
    with connection.connect(addr) as client:
        status = TypedApi(client).get_status()
    alerts = status["alerts"]
    if status["is_paused"]:
        output.warn("the cluster is paused after a restore, so its alerts are suspended")
    if not status["has_quorum"]:  # A starting node evaluates no alerts until it has caught up.
        output.warn("this node has no quorum, so alerts may be missing; see: heroctl status")
    output.print_result(alerts, text=lambda: print_alerts(alerts))
    if not alerts:
        output.print_notice("this node reports no active alerts")


def print_alerts(alerts: list[ActiveAlertJson]) -> None:
    """Print each alert on several lines, because a table would truncate its text."""
    for alert in alerts:
        output.print_prose(f"{alert['severity']}: {alert['text']} ({alert['name']})")
        output.print_prose(f"  what to do: {alert['action']}")
        if acknowledgment := alert["acknowledged"]:
            output.print_prose(
                f"  acknowledged by {acknowledgment['by']} at {acknowledgment['at']}"
            )


@click.command(
    "acknowledge",
    help="Acknowledge an alert to show that you are handling it. SUBJECT is what the alert refers "
    "to, such as a node or a destination. For a token or a limit, this accepts the situation and "
    "ends the alert.",
)
@click.argument("name")
@click.argument("subject", default="")
@connection.add_connection_options
def _acknowledge_alert(addr: str | None, name: str, subject: str) -> None:
    with connection.connect(addr) as client:
        alert = TypedApi(client).acknowledge_alerts(name, subject)
    output.print_result(alert, text=lambda: print_alerts([alert]))


command = click.Group(
    "alert",
    help="List, acknowledge and test alerts.",
    commands=[_list_alerts, _acknowledge_alert, _test_alert_channels],
)
