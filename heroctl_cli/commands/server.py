"""`heroctl server`: run one node of a cluster until it receives SIGTERM."""

from __future__ import annotations

import logging
import os
import signal
import socket
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from queue import SimpleQueue
from typing import Final

import click

from heroctl_core.base import portable
from heroctl_core.base.clock import Clock, SystemClock
from heroctl_core.base.files.group_access import IDENTITY_FILE
from heroctl_core.base.interpreter import dedicate_process, freeze_gc, suspend_gc
from heroctl_core.config.flatten import diff_configs, merge_reloadable
from heroctl_core.config.load import load_with_origins
from heroctl_core.config.model import Config
from heroctl_core.errors import HeroctlError, NodeFault, OutcomeUnknown, RecoveryError, UsageError
from heroctl_core.limits import RESERVED_FILES
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.node.keys.files import find_missing_key
from heroctl_core.version import __version__

from ..local.addresses import wait_for_addresses
from ..local.this_machine import config_option
from ..terminal import logs, output, signals

_NOTIFY_TIMEOUT_S: Final = 2.0  # An unresponsive service manager must not delay shutdown.
_POLL_S: Final = 0.5  # The process exits within this time after the node has stopped itself.

_log = logging.getLogger("heroctl.server")


@click.command(
    "server",
    help="Run one node of a cluster until SIGTERM or Ctrl-C. SIGHUP reloads the configuration.",
)
@config_option
@click.option(
    "--bootstrap",
    is_flag=True,
    help="Create a new single-node cluster if the data directory is empty, and its "
    "destinations have no backups of that cluster.",
)
@click.pass_obj
def run_server(settings: output.CliSettings, path: Path, *, bootstrap: bool) -> None:
    """Run a node, reloading its configuration on SIGHUP."""
    portable.require_posix("running a node")
    dedicate_process()  # A thread that started earlier would get its own heap.
    signal_queue = signals.create_signal_queue(signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
    with logs.server_logging():
        _run_node(path, settings, signal_queue, bootstrap=bootstrap)


def _run_node(
    path: Path, settings: output.CliSettings, signal_queue: SimpleQueue[int], *, bootstrap: bool
) -> None:
    """Run the node until a signal in `signal_queue` stops it."""
    with ExitStack() as stack:
        with suspend_gc():
            config = _prepare_process(path, settings)
            if not wait_for_addresses(config, signal_queue, _show_unit_status):
                return
            plane = ControlPlane.open(config, socket=True, bootstrap=bootstrap, wait_s=0)
            stack.enter_context(plane)
            plane._config_file = path.absolute()
            if _could_found_cluster(config, bootstrap=bootstrap):
                stack.enter_context(_prevent_restart_if_lost(config.node.data_dir))
            plane.serve()  # The socket may already report that the node is ready.
            # The scheduler is loaded while the node is already contacting its peers.
            from heroctl_core.orchestration import Scheduler

            freeze_gc()
        stack.enter_context(Scheduler(plane))
        config = plane.config
        _log.info(
            "heroctl %s: node %s of cluster %s, api %s, socket %s, raft %s, data %s",
            *(__version__, config.node.name, config.cluster.name, config.api.listen),
            *(config.socket_path(), config.raft.listen, config.node.data_dir),
        )
        # Ready means that the node responds to clients and peers. A quorum may need nodes that are
        # started after this one, so waiting for it here could block forever.
        notify_systemd("READY=1")
        watchdog = Watchdog(os.environ, SystemClock())
        while _wait_for_signal_or_node_failure(plane, watchdog, signal_queue) == signal.SIGHUP:
            reload_config(path, plane)
        notify_systemd("STOPPING=1")
        _log.info("stopping")


def _prepare_process(path: Path, settings: output.CliSettings) -> Config:
    """Load server.yaml, set up the process for it, and return the configuration."""
    loaded = load_with_origins(path)
    config = loaded.config
    logs.apply_log_config(config.log, node=config.node.name)
    if config.log.format == "json":
        settings.set_output_format("json")  # A fatal error must be printed as JSON too.
    for warning in loaded.warnings:
        _log.warning("%s: %s", path, warning)
    _raise_open_file_limit(config.limits.api_connections)
    _reject_root_on_other_users_directory(config.node.data_dir)
    return config


def _could_found_cluster(config: Config, *, bootstrap: bool) -> bool:
    """Check whether this server could create a cluster if it started with an empty directory."""
    if config.cluster.recover:
        return False  # It would restore the backups, which is meant to need no operator.
    return config.expected_voters > 1 or (config.expected_voters == 1 and bootstrap)


@contextmanager
def _prevent_restart_if_lost(data_dir: Path) -> Iterator[None]:
    """Turn a failure into a refusal, which systemd does not restart, if `data_dir` is lost.

    If the directories of all nodes were deleted, the restarted nodes would form an empty cluster,
    unless they found its backups. Any error counts, because a write may fail before the node
    notices the loss.
    """
    original = data_dir.stat()
    try:
        yield
    except HeroctlError as error:
        if error.exit_code == NodeFault.exit_code and _is_lost(data_dir, original):
            error.exit_code = RecoveryError.exit_code
        raise


def _is_lost(data_dir: Path, original: os.stat_result) -> bool:
    """Check whether the data directory was deleted, moved, replaced or emptied."""
    try:
        is_same = os.path.samestat(data_dir.stat(), original)
        return not (is_same and (data_dir / IDENTITY_FILE).exists())
    except OSError:
        return True


def _raise_open_file_limit(count: int) -> None:
    """Raise the open file limit, and warn if it is too low for `count` connections.

    Shells and systemd default to a soft limit of 1024, for compatibility with old programs.
    """
    limit = portable.raise_open_file_limit()
    if limit < count + RESERVED_FILES:
        _log.warning(
            "the open file limit of %d is too low: limits.api_connections is %d", limit, count
        )


def _reject_root_on_other_users_directory(data_dir: Path) -> None:
    """Raise UsageError if running as root on another user's data directory.

    The service user could not read the files that root would create.
    """
    if os.geteuid() == 0 and data_dir.exists() and (owner := data_dir.stat().st_uid) != 0:
        raise UsageError(
            f"{data_dir} belongs to user {owner}, not to root",
            hint="start the service: systemctl start heroctl-server",
        )


def _wait_for_signal_or_node_failure(
    plane: ControlPlane, watchdog: Watchdog, signal_queue: SimpleQueue[int]
) -> int:
    """Wait for the next signal. Raise the node's fatal error if it stops itself first."""
    while (number := signals.wait_for_signal(signal_queue, _POLL_S)) is None:
        if plane.fault is not None:
            raise plane.fault
        watchdog.send_keepalive_if_due(plane.status().raft.tick_age_s)
    return number


def reload_config(path: Path, plane: ControlPlane) -> None:
    """Reload server.yaml, logging each changed key and whether it requires a restart.

    An invalid file changes nothing.
    """
    running = plane.local_config
    notify_systemd(f"RELOADING=1\nMONOTONIC_USEC={time.monotonic_ns() // 1000}")
    try:
        _apply_config_file(path, plane)
    except OutcomeUnknown as error:
        _log.error("%s: %s; %s", path, error.message, error.hint)
    except HeroctlError as error:
        for line in error.message.splitlines():
            _log.error("%s", line)
        if plane.local_config is running:
            _log.error("%s was not reloaded: the configuration is unchanged", path)
        else:  # The configuration was applied, but backups could not start.
            _log.error("%s was applied except for the error above: fix it and reload again", path)
    finally:
        notify_systemd("READY=1")


def _apply_config_file(path: Path, plane: ControlPlane) -> None:
    running = plane.local_config
    loaded = load_with_origins(path)
    config = merge_reloadable(running, loaded.config)
    plane.reload(config)
    logs.apply_log_config(config.log, node=config.node.name)
    config_changes = diff_configs(running, loaded.config)
    for change in config_changes:
        message = f"{change.key}: {change.after}, was {change.before}"
        if change.is_reloadable:
            _log.info("%s", message)
        else:
            _log.warning("%s; restart this server to apply the change", message)
    _log.info(
        "%s was reloaded: %s",
        path,
        f"{len(config_changes)} changed" if config_changes else "no change",
    )
    if missing := find_missing_key(loaded.config):
        _log.error("%s: %s", missing.message, missing.hint)


def _show_unit_status(text: str) -> None:
    """Show `text` in the output of `systemctl status`."""
    notify_systemd(f"STATUS={text}")


def notify_systemd(state: str) -> bool:
    """Send `state`, such as READY=1, to systemd. Return whether it was sent.

    Errors are ignored, because a node must keep running if the service manager goes away.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address[:1] not in ("/", "@"):
        return False
    name = "\0" + address[1:] if address.startswith("@") else address
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.settimeout(_NOTIFY_TIMEOUT_S)
        try:
            channel.sendto(state.encode(), name)
        except OSError:
            return False
    return True


class Watchdog:
    """A sender of systemd watchdog keep-alives, about three per watchdog interval."""

    def __init__(self, environ: Mapping[str, str], clock: Clock) -> None:
        interval_us = environ.get("WATCHDOG_USEC", "")
        is_for_this_process = environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._interval_s = (
            int(interval_us) / 1e6 if interval_us.isdigit() and is_for_this_process else None
        )
        self._clock = clock
        self._next_keepalive_s = 0.0

    def send_keepalive_if_due(self, tick_age_s: float) -> None:
        """Send a keep-alive if one is due and the Raft event loop has run recently.

        If the event loop hangs, the keep-alives stop and systemd restarts the node.
        """
        interval_s = self._interval_s
        now_s = self._clock.monotonic_s()
        if interval_s is None or now_s < self._next_keepalive_s or tick_age_s > interval_s / 2:
            return
        notify_systemd("WATCHDOG=1")
        self._next_keepalive_s = now_s + interval_s / 3


command = run_server
