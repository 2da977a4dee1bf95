"""Let a server wait for the addresses on which it listens.

After a power cut, DHCP, a VPN or DNS may be ready later than the service. Failing then would keep
the node down, because systemd does not restart it after a configuration error.
"""

from __future__ import annotations

import errno
import logging
import signal
import socket
import time
from collections.abc import Callable
from queue import SimpleQueue
from typing import Final

from heroctl_core.base.addresses import split_address
from heroctl_core.config.model import Config

from ..terminal import signals

# This is longer than the unit's TimeoutStartSec, after which systemd starts the server again.
WAIT_S: Final = 900.0
_POLL_S: Final = 1.0

_log = logging.getLogger("heroctl.server")


def wait_for_addresses(
    config: Config, signal_queue: SimpleQueue[int], show_status: Callable[[str], object]
) -> bool:
    """Wait until this machine has the node's addresses. Return False if a signal stops the server.

    It also returns after `WAIT_S`, and immediately for a node without a cluster, whose address is
    more likely wrong than late. Opening the node then reports the address. The data directory is
    not locked, so offline commands work in the meantime.
    """
    deadline_s = time.monotonic() + WAIT_S
    awaited = None
    is_reload_pending = False
    while (missing := _find_missing_address(config)) is not None:
        # A normal start does not need this.
        from heroctl_core.node.offline.state import is_claimed

        if time.monotonic() >= deadline_s or not is_claimed(config.node.data_dir):
            break
        if missing != awaited:
            awaited = missing
            status = f"waiting until this machine has the address of {missing}"
            hint = "see: ip address; if it has changed, edit server.yaml and restart the server"
            _log.warning("%s", status, extra={"hint": hint})
            show_status(status)
        number = signals.wait_for_signal(signal_queue, _POLL_S)
        if number == signal.SIGHUP:
            is_reload_pending = True
        elif number is not None:
            return False
    if awaited is not None:
        show_status("")
    if is_reload_pending:
        signal_queue.put(signal.SIGHUP)
    return True


def _find_missing_address(config: Config) -> str | None:
    """Return the key and value of an address that the node cannot listen on yet."""
    raft_host, _ = split_address(config.raft.listen)
    if _is_missing(raft_host, socket.AF_UNSPEC):
        return f"raft.listen {config.raft.listen}"
    api_host, _ = split_address(config.api.listen)
    # Unlike Raft, the API resolves a name to an IPv4 address.
    if _is_missing(api_host, socket.AF_INET6 if ":" in api_host else socket.AF_INET):
        return f"api.listen {config.api.listen}"
    return None


def _is_missing(host: str, family: socket.AddressFamily) -> bool:
    """Check whether `host` does not resolve, or is not an address of this machine."""
    try:
        family, _, _, _, target = socket.getaddrinfo(host, 0, family, socket.SOCK_STREAM)[0]
        with socket.socket(family) as probe:
            probe.bind(target)
    except socket.gaierror:
        return True
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    except UnicodeError:  # Waiting cannot make a malformed name valid.
        return False
    return False
