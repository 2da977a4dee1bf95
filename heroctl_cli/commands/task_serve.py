"""`heroctl task serve`: run a command on a schedule, on one machine at a time."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Final

import click

from heroctl_core.base.clock import parse_duration_s
from heroctl_core.base.schedule import find_cron_error
from heroctl_core.client.remote_locks import RemoteLocks, RemoteTasks
from heroctl_core.client.threads import start_in_thread
from heroctl_core.errors import HeroctlError
from heroctl_core.locks.election import Election
from heroctl_core.locks.session import LockSession
from heroctl_core.tasks.declaration import build_declared_task_plan, check_time_limits
from heroctl_core.tasks.runner import ActiveRun, TaskRunner, stop_runners
from heroctl_core.tasks.scheduling import TaskHolder
from heroctl_core.values.tasks import DEFAULT_BACKOFF_S, DEFAULT_GRACE_S

from ..cluster import connection
from ..terminal import output, signals, under_lock

_SIGNAL_WAIT_S: Final = 3600.0
_NO_FENCE: Final = 2**62
_NO_LEASE: Final = bytes(16)


def _parse_interval(text: str) -> timedelta:
    if (seconds := parse_duration_s(text)) is None:
        raise ValueError(f"{text!r} is not a duration such as 30s, 5m, 2h or 7d")
    return timedelta(seconds=seconds)


@click.command(
    "serve",
    help="Run a command on a schedule, on one machine at a time. CRON is a cron expression or "
    "@hourly, @daily, @weekly, @monthly or @yearly; omit it with --every or --at. In the "
    "command's environment, HEROCTL_TASK_DUE is the scheduled time and HEROCTL_LOCK_FENCE is a "
    "fencing token.",
)
@click.argument("name")
@click.argument("cron", required=False)
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--every", type=_parse_interval, metavar="DURATION",
    help="Run at a fixed interval, such as 30s, 5m, 2h or 7d.",
)  # fmt: skip
@click.option(
    "--at", type=datetime.fromisoformat, metavar="TIME",
    help="Run once, at a time such as 2027-01-01T03:00:00Z.",
)  # fmt: skip
@click.option("--zone", default="UTC", show_default=True, help="The time zone of CRON.")
@click.option(
    "--late", type=click.IntRange(min=0), metavar="SECONDS",
    help="Maximum delay with which a missed run still starts (default: no limit).",
)  # fmt: skip
@click.option(
    "--on-lost", type=click.Choice(["leave", "again"]), default="leave", show_default=True,
    help="Whether to leave a run unfinished or run it again if its machine is lost.",
)  # fmt: skip
@click.option(
    "--max", "max_s", type=click.FloatRange(min=1), metavar="SECONDS",
    help="Stop a run that takes longer than this.",
)  # fmt: skip
@click.option("--retries", default=0, show_default=True, help="How often to retry a failed run.")
@click.option(
    "--backoff", "backoff_s", default=DEFAULT_BACKOFF_S, show_default=True, metavar="SECONDS",
    help="The delay before the first retry. It doubles each time.",
)  # fmt: skip
@click.option(
    "--grace", "grace_s", default=DEFAULT_GRACE_S, show_default=True, metavar="SECONDS",
    help="How long a run may continue after SIGTERM or Ctrl-C. A second signal stops it.",
)  # fmt: skip
@connection.add_connection_options
def serve_task(
    addr: str | None,
    name: str,
    cron: str | None,
    command: tuple[str, ...],
    *,
    every: timedelta | None,
    at: datetime | None,
    zone: str,
    late: int | None,
    on_lost: str,
    max_s: float | None,
    retries: int,
    backoff_s: float,
    grace_s: float,
) -> None:
    """Serve a scheduled task until a signal arrives.

    In the command's environment, HEROCTL_TASK_DUE is the scheduled time of the run, and
    HEROCTL_LOCK_FENCE increases with each machine that takes over the task.
    """
    context, process = click.get_current_context(), connection.get_process_name()
    # With --every or --at, the word after the name starts the command, unless it is a schedule.
    has_option = every is not None or at is not None
    if has_option and cron and not cron.startswith("@") and find_cron_error(cron):
        command, cron = (cron, *command), None
    if not command:
        raise click.UsageError("Missing argument 'COMMAND...'.")
    plan = build_declared_task_plan(cron, every, at, zone, late, on_lost, retries, backoff_s)
    check_time_limits(max_s, grace_s)
    calls = connection.connect(addr)._calls

    def execute_task_run(run: ActiveRun) -> None:
        with context.scope(cleanup=False):
            if code := _run_task_command(run, command):
                raise HeroctlError(f"{command[0]} exited with code {code}")

    locks, tasks = RemoteLocks(calls), RemoteTasks(calls)
    runner = TaskRunner(name, execute_task_run, plan, max_s, tasks, process, grace_s)
    # These two calls change nothing. They report invalid arguments and missing permissions
    # immediately.
    locks.renew({_NO_LEASE: runner.lock}, ()).result()
    tasks.claim(name, plan, TaskHolder(process, _NO_FENCE))

    signal_queue = signals.create_signal_queue(signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    session = LockSession(locks, process)
    election = Election(session, runner.lock, runner.run_while_held)
    output.print_notice(f"task {name}: {plan.schedule.describe()}; press Ctrl-C to stop serving it")
    while signals.wait_for_signal(signal_queue, _SIGNAL_WAIT_S) is None:
        pass
    stopping = start_in_thread(lambda: stop_runners([runner]))
    stopping.add_done_callback(lambda _: signal_queue.put(0))
    if signals.wait_for_signal(signal_queue, 1.0) is None:
        output.print_notice(f"task {name}: the run may finish; press Ctrl-C again to stop it")
        signal_queue.get()
    election.close()
    session.close()
    tasks.close()
    locks.close()


def _run_task_command(run: ActiveRun, command: Sequence[str]) -> int:
    """Run the task's command and return its exit code. Raise LockLost if it was stopped."""
    due = run.due.isoformat(timespec="seconds")
    child = under_lock.start_command(
        run.lock, command, own_process_group=True, HEROCTL_TASK_DUE=due
    )

    def wait_for_child(seconds: float) -> None:
        with suppress(subprocess.TimeoutExpired):
            child.wait(seconds)

    return under_lock.supervise_command(
        child, run.lock, partial(os.killpg, child.pid), wait_for_child
    )
