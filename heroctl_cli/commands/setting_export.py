"""`heroctl setting export`: print the values under a prefix as a .env file, JSON or YAML.

A POSIX shell, and python-dotenv with `interpolate=False`, read the .env form back unchanged, except
that a shell does not decode a carriage return. A value that they cannot both read is refused.
"""

from __future__ import annotations

from typing import Final

import click

from heroctl_core.base.deferred import LazyPattern
from heroctl_core.errors import CommandRejected

from ..cluster import connection
from ..delivery.environment import add_mapping_options, assign_variables, parse_sources
from ..delivery.outages import FirstReader, add_outage_options
from ..delivery.selection import StoredValue
from ..terminal import output

_SHELL_NAME: Final = LazyPattern(r"[A-Za-z_][A-Za-z0-9_]*")
# In single quotes, python-dotenv unescapes backslashes and quotes, but a shell does not.
_NEEDS_DOUBLE_QUOTES: Final = LazyPattern(r"['\r]|\\(\\|\Z)")
_DOUBLE_QUOTE_ESCAPES: Final = str.maketrans({"\\": "\\\\", '"': '\\"', "\r": "\\r"})


@click.command("export", help="Print the settings under PREFIX as environment variables.")
@click.argument("prefix")
@click.option("--with-secrets", is_flag=True, help="Also print the secrets under PREFIX.")
@add_mapping_options
@click.option(
    "-o", "--output", "output_format", type=click.Choice(("env", "json", "yaml")), default="env",
    show_default=True, help="Output format.",
)  # fmt: skip
@connection.add_cluster_options
@add_outage_options
def export_values(
    reader: FirstReader,
    prefix: str,
    secret: tuple[str, ...],
    setting: tuple[str, ...],
    output_format: str,
    *,
    with_secrets: bool,
) -> None:
    sources = [
        *parse_sources("setting", [prefix], setting),
        *parse_sources("secret", [prefix] if with_secrets else [], secret),
    ]
    values = reader.read([source.selector for source in sources])
    if not values and not with_secrets:
        hint = "check the prefix and the token's permissions; for secrets, add --with-secrets"
        raise CommandRejected("not_found", f"no setting has the prefix {prefix}", hint=hint)
    assigned = assign_variables(sources, values)
    if output_format != "env":
        output.get_settings().set_output_format(output_format)
        output.print_result({name: _decode_text(value) for name, value in assigned.items()})
        return
    text = "".join(_format_assignment(name, value) for name, value in assigned.items())
    output.print_exact_text(text)


def _decode_text(value: StoredValue) -> str:
    try:
        return value.data.decode()
    except UnicodeDecodeError:
        hint = "read it with heroctl secret get NAME --value, or use heroctl exec"
        raise CommandRejected("invalid", f"{value} is not UTF-8 text", hint=hint) from None


def _format_assignment(variable: str, value: StoredValue) -> str:
    """Format a line that python-dotenv reads back exactly and in which a shell runs nothing."""
    text = _decode_text(value)
    if not _SHELL_NAME.fullmatch(variable):
        problem = f"a shell would run the assignment to {variable} as a command"
    elif not _NEEDS_DOUBLE_QUOTES.search(text):
        return f"{variable}='{text}'\n"
    elif "$" in text or "`" in text:
        problem = (
            "it has both a $ or backtick and a single quote, backslash or carriage return, "
            "which shells and .env parsers quote differently"
        )
    else:
        return f'{variable}="{text.translate(_DOUBLE_QUOTE_ESCAPES)}"\n'
    message = f"{value} cannot be written to a .env file: {problem}"
    raise CommandRejected("invalid", message, hint="use -o json, or heroctl exec")
