"""Warn that a state may be missing writes: immediately on stderr, and at the top of the result."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Final

import click

from heroctl_core.base.redaction import redact

from ..terminal import output

_REPORTED: Final = "heroctl.possible_loss"
_LABEL: Final = "POSSIBLE DATA LOSS"


def report(text: str, *, is_stored_end: bool = False) -> None:
    """Print a possible loss before anything is confirmed, and keep it for `print_result`.

    `is_stored_end` means that all backups were read, and that they end before the requested time.
    """
    text = redact(text)
    click.get_current_context().meta.setdefault(_REPORTED, {})[text] = is_stored_end
    if output.get_settings().output_format == "json":
        output.print_line(json.dumps({"type": "possible_loss", "message": text}), err=True)
    else:
        output.print_prose(f"{_LABEL}: {text}", err=True)


def list_reported() -> tuple[str, ...]:
    """Return the possible losses that the running command has reported."""
    return tuple(click.get_current_context().meta.get(_REPORTED, ()))


def print_result(
    value: Mapping[str, Any] | list[dict[str, Any]], *, text: Callable[[], None]
) -> None:
    """Print a command's result, beginning with the possible losses unless they are on screen."""
    losses: dict[str, bool] = click.get_current_context().meta.get(_REPORTED, {})

    def print_text() -> None:
        for loss, is_stored_end in losses.items():
            # At the stored end, all backups were read, so the result is as usual.
            if not (is_stored_end or output.is_all_on_screen()):
                output.print_prose(f"{_LABEL}: {loss}")
        text()

    first = {"possible_loss": [*losses]} if losses else {}
    document = [first | item for item in value] if isinstance(value, list) else {**first, **value}
    output.print_result(document, text=print_text)
