"""Pages as HTML, by Jinja2: it escapes whatever a template shows, which string formatting of the
standard library leaves to each line that somebody writes."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import jinja2

from heroctl_core.base.formatting import counted, size

from ..terminal import output
from . import formatting

_FOLDER = Path(__file__).parent / "templates"


@jinja2.pass_context
def _moment(context: jinja2.runtime.Context, text: str) -> str:
    return formatting.moment(text, context["now_ms"])


@jinja2.pass_context
def _ago(context: jinja2.runtime.Context, text: str) -> str:
    return formatting.ago(text, context["now_ms"])


def _shown(value: object) -> object:
    return output.visible(value) if type(value) is str else value


def _environment() -> jinja2.Environment:
    """What a terminal would obey is written out here as there: a mark that turns the direction of
    reading around would make a value look like another."""
    made = jinja2.Environment(
        loader=jinja2.FileSystemLoader(_FOLDER),
        autoescape=True,
        finalize=_shown,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    made.filters |= {
        "ago": _ago,
        "counted": counted,
        "inside": formatting.inside,
        "moment": _moment,
        "number": formatting.number,
        "query": lambda asked: formatting.query(**asked),
        "size": size,
        "unbroken": formatting.unbroken,
    }
    return made


_ENVIRONMENT = _environment()


def render(template: str, values: Mapping[str, Any]) -> str:
    """The page that a template makes of these values."""
    return _ENVIRONMENT.get_template(template).render(values)
