"""`heroctl secret reencrypt`: replace the data key that encrypts secrets."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.base.formatting import format_count

from ..cluster import connection
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import KeyRotationJson

_POLL_S: Final = 0.5


def _describe_key_rotation_progress(progress: KeyRotationJson) -> str:
    if progress["left"]:
        return f"{progress['left']} of {progress['secrets']} secrets still use the old data key"
    return "all secrets use the new data key; the old one is removed once no write can need it"


@click.command(
    "reencrypt",
    help="Re-encrypt all secrets with a new internal data key. This waits until the old one is "
    "removed. To replace the cluster key and the recovery kit, use heroctl key change.",
)
@connection.add_connection_options
def reencrypt_secrets(addr: str | None) -> None:
    with connection.connect(addr) as client:
        progress = client.rotation.begin().to_json()
        output.print_notice("the leader continues even if this command is interrupted")
        last_remaining = None
        while not progress["done"]:
            if progress["left"] != last_remaining:
                last_remaining = progress["left"]
                output.print_notice(_describe_key_rotation_progress(progress))
            time.sleep(_POLL_S)
            progress = client.rotation.progress().to_json()
    output.print_result(
        progress,
        text=lambda: output.print_line(
            f"{format_count(progress['secrets'], 'secret')} re-encrypted with a new data key"
        ),
    )
