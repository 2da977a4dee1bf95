"""`heroctl exec`: run a command with secrets and settings in its environment."""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping, Sequence
from typing import Final, NoReturn

import click

from heroctl_core.base import portable
from heroctl_core.errors import HeroctlError, TooLarge, UsageError
from heroctl_core.limits import KIB

from ..cluster import connection
from ..delivery.environment import add_mapping_options, assign_variables, parse_sources
from ..delivery.outages import FirstReader, add_outage_options
from ..delivery.selection import StoredValue

# These hold or lead to this process's credentials, which the command must not inherit.
_CREDENTIAL_VARIABLES: Final = (
    *(b"HEROCTL_TOKEN", b"HEROCTL_TOKEN_FILE", b"HEROCTL_CONTEXT"),
    *(b"HEROCTL_CLIENT_CERT", b"HEROCTL_CLIENT_KEY"),
)
_LINUX_VARIABLE_BYTES: Final = 128 * KIB  # Each NAME=VALUE must be shorter than this.


@click.command(
    "exec",
    help="Run COMMAND with secrets and settings as environment variables. Under the prefix shop/, "
    "the name shop/db-password becomes DB_PASSWORD. All values come from one revision.",
    context_settings={"allow_interspersed_args": False},
)
@click.argument("arguments", metavar="COMMAND...", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option(
    "--secrets", multiple=True, metavar="PREFIX",
    help="Set a variable for each secret under PREFIX. Can be repeated.",
)  # fmt: skip
@click.option(
    "--settings", multiple=True, metavar="PREFIX",
    help="Set a variable for each setting under PREFIX. Can be repeated.",
)  # fmt: skip
@add_mapping_options
@click.option("--restart-on-change", is_flag=True, help="Restart COMMAND when a variable changes.")
@connection.add_connection_options
@add_outage_options
def command(
    reader: FirstReader,
    arguments: tuple[str, ...],
    secrets: tuple[str, ...],
    settings: tuple[str, ...],
    secret: tuple[str, ...],
    setting: tuple[str, ...],
    *,
    restart_on_change: bool,
) -> int:
    portable.require_posix("heroctl exec")
    sources = [
        *parse_sources("secret", secrets, secret),
        *parse_sources("setting", settings, setting),
    ]
    if not sources:
        hint = "heroctl exec --secrets PREFIX --settings PREFIX -- COMMAND"
        raise UsageError("no secrets or settings were selected", hint=hint)
    if not arguments[0]:
        raise UsageError("COMMAND is empty")
    selectors = [source.selector for source in sources]
    inherited = {k: v for k, v in os.environb.items() if k and k not in _CREDENTIAL_VARIABLES}

    def build_environment(values: Sequence[StoredValue]) -> dict[bytes, bytes]:
        assigned = assign_variables(sources, values)
        _check_sizes(assigned)
        return inherited | {name.encode(): value.data for name, value in assigned.items()}

    environment = build_environment(reader.read(selectors))
    if not restart_on_change:
        _replace_process(arguments, environment)
    # Imported here so that a plain `exec` starts faster.
    from ..delivery.changes import ChangeMonitor
    from ..delivery.restarting import RestartingCommand

    later = reader.follow()
    monitor = ChangeMonitor(reader.open_client)
    monitor.select(selectors)
    restarting = RestartingCommand(arguments, environment)
    return restarting.run(monitor, lambda: build_environment(later.read(selectors)))


def _check_sizes(assigned: Mapping[str, StoredValue]) -> None:
    """Raise TooLarge for values that the kernel would refuse, before a restart stops anything."""
    sizes = {name: len(name) + 1 + len(value.data) for name, value in assigned.items()}
    hint = "write large values to a file with heroctl template"
    for name, size in sizes.items():
        if portable.IS_LINUX and size >= _LINUX_VARIABLE_BYTES:
            raise TooLarge(f"{assigned[name]} is too large for the variable {name}", hint=hint)
    if sum(sizes.values()) >= os.sysconf("SC_ARG_MAX"):
        raise TooLarge("the selected values are too large for an environment", hint=hint)


def _replace_process(arguments: Sequence[str], environment: Mapping[bytes, bytes]) -> NoReturn:
    """Replace this process with the command, or raise an error with a shell's exit code."""
    # Python ignores these signals, and the command would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(arguments[0], list(arguments), environment)  # noqa: S606 – no shell is wanted
    except OSError as error:
        failure = HeroctlError(f"{arguments[0]}: {str(error.strerror).lower()}")
        failure.exit_code = 127 if isinstance(error, FileNotFoundError) else 126
        raise failure from None
