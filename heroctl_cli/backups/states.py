"""The state that a command takes from the backups: a FILE, or what is stored of a moment."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from heroctl_core.clock import SystemClock, rfc3339
from heroctl_core.errors import UsageError

from ..cluster import local
from ..terminal import output
from . import archives, stored_names

F = TypeVar("F", bound=Callable[..., Any])
_SECOND_MS: Final = 1000

_OPTIONS: Final = (
    click.option("--latest", is_flag=True, help="In the place of FILE: the newest that is stored."),
    click.option(
        "--at", metavar="TIME", help="The same as it was then, by the times of heroctl audit."
    ),
    click.option(
        "--before",
        "revision",
        type=click.IntRange(1),
        metavar="REVISION",
        help="The same as it was right before that revision, which heroctl audit shows.",
    ),
    click.option(
        "--dest", metavar="NAME", help="Look for it at this destination only.",
        shell_complete=stored_names.destinations,
    ),
    click.option(
        "--timeline", metavar="ID",
        help="Use this timeline if several conflict: its id, or the name of one of its snapshots.",
    ),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Moment:
    """What somebody said in the place of a FILE."""

    latest: bool
    at: str | None
    before: int | None
    dest: str | None
    timeline: str | None = None

    def __str__(self) -> str:
        """As it was typed."""
        if self.latest:
            return "--latest"
        return f"--at {self.at}" if self.before is None else f"--before {self.before}"

    def until_ms(self) -> int | None:
        """The end of --at. A time without a zone is this machine's, and one of whole seconds has
        all that is shown as of that second."""
        if self.at is None:
            return None
        from heroctl_core.server.documents import time_ms  # loads half of the library

        text = self.at
        with suppress(ValueError):
            if (moment := datetime.fromisoformat(text)).tzinfo is None:
                text = moment.astimezone().isoformat()
        found = time_ms("--at", text)
        return found if found % _SECOND_MS else found + _SECOND_MS - 1


def options(function: F) -> F:
    """Adds --latest, --at, --before, --dest and --timeline, which the function gets as `moment`."""

    @functools.wraps(function)
    def call(
        *args: Any,
        latest: bool,
        at: str | None,
        revision: int | None,
        dest: str | None,
        timeline: str | None,
        **more: Any,
    ) -> Any:
        return function(*args, moment=Moment(latest, at, revision, dest, timeline), **more)

    for option in reversed(_OPTIONS):
        call = option(call)
    return call  # type: ignore[return-value]


def shifted(moment: Moment, file: str | None, other: str | None) -> tuple[str | None, str]:
    """The FILE, and the argument behind it, which stands alone when a moment was named."""
    if other is None:
        file, other = None, file
    refuse_both(file, moment)
    if other is None:
        raise UsageError("an argument is missing", hint="--help shows which")
    return file, other


def refuse_both(file: str | None, moment: Moment) -> None:
    """UsageError unless exactly one archive was named."""
    named = [file is not None, moment.latest, moment.at is not None, moment.before is not None]
    if named.count(True) != 1:
        raise UsageError(
            "which archive?", hint="give one of FILE, --latest, --at TIME and --before REVISION"
        )
    if file is not None and moment.dest is not None:
        hint = f"or give {moment.dest}/OBJECT"
        raise UsageError("--dest goes with --latest, --at and --before", hint=hint)
    if file is not None and moment.timeline is not None:
        raise UsageError("--timeline goes with --latest, --at and --before")


@contextmanager
def as_file(
    file: str | None,
    moment: Moment,
    here: local.Here,
    confirmed: str | None = None,
    *,
    pinned: bool = False,
) -> Iterator[tuple[str, Path]]:
    """What a receipt calls the chosen archive, and its file. `confirmed` may say of which cluster;
    `pinned`: only an archive as it was saved will do."""
    refuse_both(file, moment)
    if file is not None:
        with archives.as_file(file) as path:
            yield archives.name_of(file), path
        return
    until_ms, now_ms = moment.until_ms(), SystemClock().time_ms()
    if until_ms is not None and until_ms > now_ms + _SECOND_MS:
        output.warn(
            f"--at {rfc3339(until_ms)} is still to come, so this is the newest state; this "
            f"machine's clock shows {rfc3339(now_ms)}, and a time without a zone is of its zone"
        )
    from heroctl_core.recovery.repository import BackupRepository, RecoveryRequest

    from .reporter import TerminalReporter

    if here.config is None:
        raise UsageError("no server.yaml names a destination", hint="name it in HEROCTL_CONFIG")
    cluster_id = "" if confirmed in (None, here.cluster) else str(confirmed)
    request = RecoveryRequest(
        until_ms, moment.before, moment.timeline, cluster_id, moment.dest, pinned
    )
    repository = BackupRepository.open(here.config, keys=here.keys(), data_dir=here.data_dir)
    with repository.recover(request, TerminalReporter()) as state:
        yield state.name, state.path
