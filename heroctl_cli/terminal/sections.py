"""Group the commands and options in --help by task. `heroctl --help` imports this module."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import click

# Maps each heading to the names below it, which are separated by spaces. Everyday tasks come first.
Sections = Mapping[str, str]

RESTORE_OPTIONS: Final[Sections] = {
    "Choose the state": "--latest --at --before --deleted --former-versions",
    "Review and confirm": "--dry-run --yes --confirm-cluster --others-destroyed --overwrite",
    "Choose the target": "--online --address --advertise --start --rehearsal --name --config "
    "--data-dir",
    "Read the backups": "--key-file --cluster --dest --endpoint --region --s3-credentials "
    "--s3-role --s3-ca-file --s3-addressing-style --s3-proxy --expect-sha256 --unencrypted",
    "Adjust the result": "--paused --revoke-tokens --revive-tokens --earlier-settings "
    "--keep-s3-credentials --without",
    "Override a refusal": "--timeline --allow-older --force-bootstrap --not-ours",
}


def arrange(sections: Sections, names: Collection[str], rest: str) -> dict[str, list[str]]:
    """Return `names` by heading. Those that no section lists come last, below `rest`."""
    arranged = {
        heading: [name for name in listed.split() if name in names]
        for heading, listed in sections.items()
    }
    placed = {name for section in arranged.values() for name in section}
    arranged[rest] = [name for name in names if name not in placed]
    return {heading: section for heading, section in arranged.items() if section}


def _write_sections(
    formatter: click.HelpFormatter,
    arranged: Mapping[str, list[str]],
    rows: Mapping[str, tuple[str, str]],
) -> None:
    width = max(len(term) for term, _ in rows.values())
    for heading, names in arranged.items():
        with formatter.section(heading):
            # The padding aligns all sections. A term beyond click's limit gets its own line.
            padded = [(rows[name][0].ljust(min(width, 30)), rows[name][1]) for name in names]
            formatter.write_dl(padded)


class SectionedGroup(click.Group):
    """A command group whose --help lists its commands by task."""

    def __init__(self, *arguments: Any, sections: Sections, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self._sections = sections

    def arrange_commands(self, ctx: click.Context) -> dict[str, list[str]]:
        return arrange(self._sections, self.list_commands(ctx), "Other commands")

    def summarize_command(self, name: str, width: int) -> str:
        """Return the one-line description of a command."""
        return self.commands[name].get_short_help_str(width)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        names = self.list_commands(ctx)
        width = formatter.width - 6 - max(map(len, names))
        rows = {name: (name, self.summarize_command(name, width)) for name in names}
        _write_sections(formatter, self.arrange_commands(ctx), rows)


class RestoreCommand(click.Command):
    """A command that restores from the backups. Its --help lists the options by task."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rows = {
            max(parameter.opts, key=len): record
            for parameter in self.get_params(ctx)
            if isinstance(parameter, click.Option) and (record := parameter.get_help_record(ctx))
        }
        _write_sections(formatter, arrange(RESTORE_OPTIONS, rows, "Other options"), rows)
