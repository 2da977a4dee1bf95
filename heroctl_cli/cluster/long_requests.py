"""Wait for a request whose duration grows with the backups, and show the node's progress."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import wait
from contextlib import contextmanager, suppress
from typing import Final, TypeVar

from heroctl_core import Client
from heroctl_core.base.listing_progress import describe_listing
from heroctl_core.base.threads.pool import DaemonThreadPool
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import CommandRejected, HeroctlError, NotApplied
from heroctl_core.limits import FAIL_FAST_TIMEOUT_S

from ..terminal import output
from ..terminal.progress import has_status_line, show_step

T = TypeVar("T")

_WAITING: Final = "waiting for the node"
_PROGRESS_EVERY_S: Final = 5.0
_LONGEST_TIMEOUT_S: Final = 24 * 3600.0  # The client accepts no more.


def wait_for_node(client: Client, request: Callable[[TypedApi], T]) -> T:
    """Send `request`, and wait for as long as the node still reports its status.

    Raises:
        Unreachable: The node has stopped responding.
    """
    started_s = time.monotonic()
    pool = DaemonThreadPool(1, "heroctl-request")
    response = pool.submit(request, TypedApi(client.within(_LONGEST_TIMEOUT_S)))
    pool.shutdown(wait=False)
    with show_step(_WAITING):
        while not wait([response], _PROGRESS_EVERY_S).done:
            listings = _fetch_progress(client)
            if listings or not has_status_line():
                elapsed_s = time.monotonic() - started_s
                output.print_notice(f"{listings or _WAITING} ({elapsed_s:.0f} s)")
    return response.result()


@contextmanager
def show_listings(client: Client) -> Iterator[None]:
    """Show the node's listings while the block waits for a transfer or a restore.

    Unlike `wait_for_node`, this never ends the wait, because a restoring node may be silent.
    """
    done = threading.Event()

    def show_until_done() -> None:
        while not done.wait(_PROGRESS_EVERY_S):
            with suppress(HeroctlError):
                if (progress := _fetch_progress(client)) and not done.is_set():
                    output.print_notice(progress)

    threading.Thread(target=show_until_done, name="heroctl-progress", daemon=True).start()
    try:
        with show_step(_WAITING):
            yield
    finally:
        done.set()


def _fetch_progress(client: Client) -> str:
    try:
        listings = TypedApi(client.within(FAIL_FAST_TIMEOUT_S)).get_status().get("listings", {})
    except (CommandRejected, NotApplied):
        return ""  # A refusal also shows that the node is alive.
    return "; ".join(describe_listing(*listing) for listing in listings.items())
