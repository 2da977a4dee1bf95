"""`heroctl server`: runs one node of a cluster until SIGTERM."""

from __future__ import annotations

import logging
import os
import resource
import signal
import socket
import time
from collections.abc import Mapping
from pathlib import Path
from queue import SimpleQueue
from typing import Final

import click

from heroctl_core.base.clock import Clock, SystemClock
from heroctl_core.config.load import load_with_origins
from heroctl_core.config.values import changes, reloaded
from heroctl_core.control_plane import ControlPlane
from heroctl_core.errors import HeroctlError, UsageError
from heroctl_core.interpreter import (
    leave_out_of_collections,
    let_threads_alternate,
    without_collections,
)
from heroctl_core.limits import RESERVED_FILES
from heroctl_core.version import __version__

from ..terminal import logs, output, signals
from .config import config_option

_NOTIFY_TIMEOUT_S: Final = 2.0  # a service manager that does not read must not delay SIGTERM
_POLL_S: Final = 0.5  # a node that stopped itself ends the program so soon

_log = logging.getLogger("heroctl.server")


@click.command("server", help="Run one node of a cluster, until SIGTERM or Ctrl-C.")
@config_option
@click.option("--bootstrap", is_flag=True, help="A lone node with an empty folder: a new cluster.")
@click.pass_obj
def command(settings: output.Settings, path: Path, *, bootstrap: bool) -> None:
    """SIGHUP reads the configuration again."""
    came = signals.queue_of(signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
    with logs.server_logging():
        _serve(path, settings, came, bootstrap=bootstrap)


def _serve(
    path: Path, settings: output.Settings, came: SimpleQueue[int], *, bootstrap: bool
) -> None:
    """Run the node until a signal in `came` stops it."""
    with without_collections():
        plane = _open(path, settings, bootstrap=bootstrap)
        leave_out_of_collections()
    with plane:
        plane.serve()
        config = plane.config
        _log.info(
            "heroctl %s: node %s of cluster %s, api %s, socket %s, raft %s, data %s",
            *(__version__, config.node.name, config.cluster.name, config.api.listen),
            *(config.socket_path(), config.raft.listen, config.node.data_dir),
        )
        # Ready means that clients and peers are answered. A quorum may need nodes that are
        # started after this one, so waiting for it here would never end.
        notify("READY=1")
        watchdog = Watchdog(os.environ, SystemClock())
        while _next_signal(plane, watchdog, came) == signal.SIGHUP:
            reload(path, plane)
        notify("STOPPING=1")
        _log.info("stopping")


def _open(path: Path, settings: output.Settings, *, bootstrap: bool) -> ControlPlane:
    """The node of that server.yaml, in a process that is set up for it."""
    loaded = load_with_origins(path)
    config = loaded.config
    logs.use(config.log, node=config.node.name)
    if config.log.format == "json":
        settings.choose("json")  # the error with which it may end
    for warning in loaded.warnings:
        _log.warning("%s: %s", path, warning)
    _allow_connections(config.limits.api_connections)
    let_threads_alternate()
    _refuse_root(config.node.data_dir)
    return ControlPlane.open(config, socket=True, bootstrap=bootstrap, wait_s=0)


def _allow_connections(count: int) -> None:
    """Each is an open file; shells and systemd begin with 1024, for programs that are old."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if most < count + RESERVED_FILES:
        _log.warning("%d open files are allowed: limits.api_connections is %d", most, count)


def _refuse_root(data_dir: Path) -> None:
    """UsageError for root on the folder of a service, which could not read what root writes."""
    if os.geteuid() == 0 and data_dir.exists() and (owner := data_dir.stat().st_uid) != 0:
        raise UsageError(
            f"{data_dir} belongs to user {owner}, not to root",
            hint="start the service: systemctl start heroctl-server",
        )


def _next_signal(plane: ControlPlane, watchdog: Watchdog, came: SimpleQueue[int]) -> int:
    """Waits for one. Raises what made the node stop itself."""
    while (number := signals.next_of(came, _POLL_S)) is None:
        if plane.fault is not None:
            raise plane.fault
        watchdog.report(plane.status().raft.tick_age_s)
    return number


def reload(path: Path, plane: ControlPlane) -> None:
    """Logs each key that changed, and whether its value counts now or after a restart. A file with
    a mistake changes nothing."""
    running = plane.config
    notify(f"RELOADING=1\nMONOTONIC_USEC={time.monotonic_ns() // 1000}")
    try:
        _reload(path, plane)
    except HeroctlError as error:
        for line in error.message.splitlines():
            _log.error("%s", line)
        if plane.config is running:
            _log.error("%s is not used: nothing has changed", path)
        else:  # backups could not begin
            _log.error("%s counts, but for that: mend it, and reload once more", path)
    finally:
        notify("READY=1")


def _reload(path: Path, plane: ControlPlane) -> None:
    running, loaded = plane.config, load_with_origins(path)
    config = reloaded(running, loaded.config)
    plane.reload(config)
    logs.use(config.log, node=config.node.name)
    found = changes(running, loaded.config)
    for change in found:
        told = f"{change.key}: {change.after}, was {change.before}"
        if change.is_taken:
            _log.info("%s", told)
        else:
            _log.warning("%s; restart this server for it", told)
    _log.info("%s was read again: %s", path, f"{len(found)} changed" if found else "no change")


def notify(state: str) -> bool:
    """Sends `state`, as in READY=1 or STOPPING=1; False when nobody listens.

    A service manager that went away is no reason for a node to stop: errors count as nobody.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address[:1] not in ("/", "@"):
        return False
    name = "\0" + address[1:] if address.startswith("@") else address
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as channel:
        channel.settimeout(_NOTIFY_TIMEOUT_S)
        try:
            channel.sendto(state.encode(), name)
        except OSError:
            return False
    return True


class Watchdog:
    """Tells systemd that this process works, about three times as often as it wants to hear it."""

    def __init__(self, environ: Mapping[str, str], clock: Clock) -> None:
        interval_us = environ.get("WATCHDOG_USEC", "")
        is_meant = environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._interval_s = int(interval_us) / 1e6 if interval_us.isdigit() and is_meant else None
        self._clock = clock
        self._due_s = 0.0

    def report(self, tick_age_s: float) -> None:
        """Says so when it is time, and when the engine's last turn is not too long ago: a node
        whose engine hangs is started again."""
        interval_s, now_s = self._interval_s, self._clock.monotonic_s()
        if interval_s is None or now_s < self._due_s or tick_age_s > interval_s / 2:
            return
        notify("WATCHDOG=1")
        self._due_s = now_s + interval_s / 3
