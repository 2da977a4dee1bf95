"""HTML rendering with Jinja2.

Jinja2 escapes every value automatically, whereas the standard library's string formatting leaves
that to each call site.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import jinja2

from heroctl_core.base.formatting import format_count, format_size

from ..terminal import output
from . import formatting, printed_commands

_TEMPLATE_DIR = Path(__file__).parent / "templates"


@jinja2.pass_context
def _format_time_filter(context: jinja2.runtime.Context, text: str) -> str:
    return formatting.format_time(text, context["now_ms"])


@jinja2.pass_context
def _format_exact_time_filter(context: jinja2.runtime.Context, text: str) -> str:
    return formatting.format_exact_time(text, context["now_ms"])


@jinja2.pass_context
def _format_ago_filter(context: jinja2.runtime.Context, text: str) -> str:
    return formatting.format_time_ago(text, context["now_ms"])


@jinja2.pass_context
def _add_selection_filter(context: jinja2.runtime.Context, text: str) -> str:
    selection = context.get("selection")  # A page that needs no login has none.
    return printed_commands.add_selection(text, selection) if selection else text


def _escape_control_characters(value: object) -> object:
    return output.escape_control_characters(value) if type(value) is str else value


def _create_environment() -> jinja2.Environment:
    """Create the Jinja2 environment.

    Control characters are escaped as they are in terminal output, because a bidirectional override
    could make one value look like another.
    """
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(_TEMPLATE_DIR),
        autoescape=True,
        finalize=_escape_control_characters,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {
        "ago": _format_ago_filter,
        "counted": format_count,
        "format_exact_time": _format_exact_time_filter,
        "format_time": _format_time_filter,
        "lowercase_first": formatting.lowercase_first,
        "number": formatting.format_number,
        "query": lambda parameters: formatting.build_query_string(**parameters),
        "requirements": printed_commands.describe_requirements,
        "size": format_size,
        "split_for_wrapping": formatting.split_for_wrapping,
        "split_long_words": formatting.split_long_words,
        "with_selection": _add_selection_filter,
    }
    return environment


_ENVIRONMENT = _create_environment()


def render(template: str, values: Mapping[str, Any]) -> str:
    return _ENVIRONMENT.get_template(template).render(values)
