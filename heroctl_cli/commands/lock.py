"""`heroctl lock`: run a command under a distributed lock, and list or break locks."""

from __future__ import annotations

import math
import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from heroctl_core import Client, Lock, limits
from heroctl_core.base import portable
from heroctl_core.errors import CommandRejected, LockLost, NotApplied, OutcomeUnknown, UsageError

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..cluster.pages import fetch_pages
from ..terminal import output, signals, under_lock
from .resource import build_watch_command

if TYPE_CHECKING:
    from heroctl_core.responses.resources import LockJson


class _LockCommandGroup(click.Group):
    """A group that treats an unknown subcommand as NAME in `heroctl lock NAME -- COMMAND`."""

    def make_context(self, info_name: str | None, args: list[str], *more: Any, **extra: Any) -> Any:
        """Create the context for a subcommand, or for running a command under a lock."""
        is_subcommand = not args or args[0] in (*self.commands, "-h", "--help")
        make = super().make_context if is_subcommand else _run_with_lock.make_context
        return make(info_name, args, *more, **extra)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return the group's parameters, except those that exist only for its help text."""
        return [param for param in super().get_params(ctx) if param not in self.params]

    def format_usage(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the usage of `lock NAME -- COMMAND`, followed by the subcommands."""
        formatter.write_usage(ctx.command_path, "NAME [OPTIONS] -- COMMAND...")
        formatter.write_usage(ctx.command_path, " | ".join(self.commands), prefix=" " * 7)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options of `lock NAME -- COMMAND`, followed by the subcommands."""
        _run_with_lock.format_options(ctx, formatter)
        self.format_commands(ctx, formatter)


@click.command("lock")
@click.argument("name")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option(
    "--wait", type=click.FloatRange(min=0), metavar="SECONDS",
    help="Maximum time to wait for the lock; 0 does not wait (default: no limit).",
)  # fmt: skip
@click.option(
    "--ttl", type=click.FloatRange(5, 120), default=15.0, metavar="SECONDS", show_default=True,
    help="Time after which the lock is released if this process stops renewing it.",
)  # fmt: skip
@click.option(
    "--limit", type=click.IntRange(1, limits.SEMAPHORE_SLOTS), metavar="N",
    help="Use NAME as a semaphore, which up to N commands can hold at a time.",
)  # fmt: skip
@click.option(
    "--conflict-exit-code", type=click.IntRange(0, 255), metavar="CODE", default=14,
    show_default=True, help="Exit code to use if another process holds the lock.",
)  # fmt: skip
@connection.add_connection_options
def _run_with_lock(
    addr: str | None,
    name: str,
    command: tuple[str, ...],
    wait: float | None,
    ttl: float,
    limit: int | None,
    conflict_exit_code: int,
) -> int:
    portable.require_posix("running a command under a lock")
    for option, seconds in (("--wait", wait), ("--ttl", ttl)):
        if seconds is not None and math.isnan(seconds):  # It passes click's range check.
            raise UsageError(f"{option} is nan, not a number of seconds")
    client = connection.connect(addr)
    try:
        lock = _acquire_lock(client, name, ttl, wait, limit)
        try:  # A `with` block would report the loss of the lock a second time.
            return _run_child_process(lock, command)
        finally:
            lock.release()
    except CommandRejected as error:
        if error.reason == "conflict":
            error.exit_code = conflict_exit_code
        raise
    finally:
        client.close()


def _acquire_lock(
    client: Client, name: str, ttl_s: float, wait_s: float | None, limit: int | None
) -> Lock:
    """Acquire the lock, printing the reason if the caller has to wait."""
    acquire: Callable[..., Lock] = partial(client.lock, name, ttl_s=ttl_s)
    if limit is not None:
        acquire = partial(client.semaphore, name, ttl_s=ttl_s, limit=limit)
    try:
        return acquire(wait_s=0)
    except (CommandRejected, NotApplied, OutcomeUnknown) as error:
        is_refused = isinstance(error, CommandRejected) and error.reason != "conflict"
        if is_refused or wait_s == 0:
            raise
        output.print_notice(f"waiting: {error.message}")
    return acquire(wait_s=wait_s)


def _run_child_process(lock: Lock, command: Sequence[str]) -> int:
    """Run `command` under `lock`, forwarding signals, and return its exit code.

    On a terminal, the command stays in our process group so that it can read input.
    """
    own_process_group = not sys.stdin.isatty()
    forwarded = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    signal_queue = signals.create_signal_queue(signal.SIGCHLD, *forwarded)
    child = under_lock.start_command(lock, command, own_process_group=own_process_group)
    send = under_lock.build_signal_sender(child, own_process_group=own_process_group)

    def wait_and_forward_signal(seconds: float) -> None:
        number = signals.wait_for_signal(signal_queue, seconds)
        if number in forwarded and (own_process_group or number != signal.SIGINT):
            send(number)

    code = under_lock.supervise_command(child, lock, send, wait_and_forward_signal)
    # While this process is suspended, it can neither renew the lock nor stop the command.
    if not lock.is_held:
        raise LockLost(
            f"lock {lock.name} was lost, and the command ended with code {code}",
            hint="check its work: another process may have held the lock at the same time",
        )
    return code


@click.command("list", help="List locks with their holders and waiters.")
@click.option("--prefix", default="", help="List only names with this prefix.")
@connection.add_read_options
def _list_locks(addr: str | None, prefix: str) -> None:
    columns = ["NAME", "HOLDER", "SINCE", "NOTE", "FENCE", "WAITING"]

    def build_lock_table_row(lock: LockJson) -> list[object]:
        return [
            *(lock["name"], lock["holder"], lock["meta"]["created_at"], lock["note"]),
            *(lock["meta"]["revision"], "; ".join(lock["waiting"])),
        ]

    with connection.connect(addr) as client:
        lock_pages = fetch_pages(connection.allow_stale_reads(client).locks, prefix=prefix)
        output.print_pages(
            lock_pages, columns, build_lock_table_row, empty_message="no lock is held"
        )


@click.command(
    "break", help="Revoke a lock from its holder. The lock is released when its TTL expires."
)
@add_name_argument("lock")
@click.option(
    "--now",
    is_flag=True,
    help="Release the lock immediately. If the holder is still running, two processes may work at "
    "the same time.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@connection.add_connection_options
def _break_lock(addr: str | None, name: str, *, now: bool, yes: bool) -> None:
    output.confirm(f"revoke lock {name} from its holder?", yes=yes)
    with connection.connect(addr) as client:
        written = client.locks.drop(name, now=now)
    outcome = "released" if now else "will be released when its TTL expires"
    result = {"kind": "lock", "name": name, **written.to_json()}
    output.print_result(result, text=lambda: output.print_line(f"lock {name}: {outcome}"))


command = _LockCommandGroup(
    "lock",
    help="Run COMMAND while holding the distributed lock NAME, and exit with its exit code. The "
    "command is stopped if the lock cannot be renewed. HEROCTL_LOCK_FENCE in its environment is a "
    "fencing token that increases with each new holder.",
    commands=[_list_locks, build_watch_command("lock"), _break_lock],
    params=_run_with_lock.params,
)
