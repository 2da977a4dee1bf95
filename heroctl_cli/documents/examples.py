"""The example documents in the help of `put` commands."""

from __future__ import annotations

import time
from typing import Any, Final

import click

from heroctl_core.base.clock import rfc3339
from heroctl_core.base.kinds import KINDS

_TIME_OFFSETS_S: Final = {"AN_HOUR_AGO": -3600, "IN_A_YEAR": 365 * 86_400}


class CommandWithExample(click.Command):
    """A command whose help ends with an example document of `kind`."""

    def __init__(self, *args: Any, kind: str, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._kind = kind

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the example, with times that a cluster accepts now."""
        text = KINDS[self._kind].example
        for placeholder, offset_s in _TIME_OFFSETS_S.items():
            text = text.replace(placeholder, rfc3339(int(time.time() + offset_s) * 1000))
        indented = text.replace("\n", "\n  ")
        self.epilog = f"\b\nExample document:\n  {indented}"
        super().format_epilog(ctx, formatter)
