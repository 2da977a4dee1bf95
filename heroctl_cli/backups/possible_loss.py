"""Show that a selected state may lack writes: at once on stderr, and first in the result."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Final

import click

from heroctl_core.toolkit.text import redact

from ..terminal import output

# Every release begins the warning about a time after the last stored change with these words.
STORED_END: Final = "stored changes end at"
_REPORTED: Final = "heroctl.possible_loss"
_LABEL: Final = "POSSIBLE DATA LOSS"


def report(text: str) -> None:
    """Print a possible loss before anything is confirmed, and keep it for `print_result`."""
    text = redact(text)
    click.get_current_context().meta.setdefault(_REPORTED, []).append(text)
    if output.get_settings().output_format == "json":
        output.print_line(json.dumps({"type": "possible_loss", "message": text}), err=True)
    else:
        output.print_line(f"{_LABEL}: {text}", err=True)


def print_result(
    value: Mapping[str, Any] | list[dict[str, Any]], *, text: Callable[[], None]
) -> None:
    """Print a command's result, beginning with the possible losses that were reported."""
    losses: list[str] = click.get_current_context().meta.get(_REPORTED, [])

    def print_text() -> None:
        for loss in losses:
            if not loss.startswith(STORED_END):  # All backups were read, so the result is as usual.
                output.print_line(f"{_LABEL}: {loss}")
        text()

    first = {"possible_loss": losses} if losses else {}
    document = [first | item for item in value] if isinstance(value, list) else {**first, **value}
    output.print_result(document, text=print_text)
