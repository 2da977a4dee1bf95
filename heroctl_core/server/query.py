"""Declarations of query parameters, and the parameters that many operations share. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final, NamedTuple

from ..services import reads
from .schemas import Json, Schema, choice
from .wire import ApiCall

_SWITCH: Final = Schema(choice("0", "1"), title="Switch")


class Query(NamedTuple):
    """The declaration of a URL query parameter: its description, type and parser.

    By default, `read` returns the parameter's text, or None if the request omits it.
    """

    description: str
    type: object = str
    read: Callable[[ApiCall, str], Any] = lambda call, name: call.query.get(name)


def flag(description: str) -> Query:
    """Declare a parameter that is 0 or 1. `description` says what 1 means."""
    return Query(f"1: {description}", _SWITCH, ApiCall.parse_flag)


def integer(description: str, maximum: int) -> Query:
    """Declare a parameter that is an integer from 1 to `maximum`."""
    schema = Schema(int, minimum=1)
    return Query(description, schema, lambda call, name: call.parse_integer(name, maximum=maximum))


def page_limit(maximum: int) -> Query:
    """Declare the `limit` parameter of a list."""
    return integer("the maximum number of items per page", maximum)


def read_query(parameters: Mapping[str, Query], call: ApiCall) -> Json:
    """Return the value of each parameter, or raise UsageError if one is invalid."""
    return {name: parameter.read(call, name) for name, parameter in parameters.items()}


CONSISTENCY: Final = Query(
    "stale: read this node's local state, which also works without a quorum",
    Schema(reads.Consistency, title="Consistency"),
    lambda call, _: call.consistency,
)
Consistency = Annotated[reads.Consistency, CONSISTENCY]
PREFIX: Final = Query("only names that start with this prefix")
AFTER: Final = Query("continue after this position, which is `next` of the previous page")
SINCE: Final = Query("the start time, or for a watch the cursor to resume from")
DESTINATION: Final = Query("the name of a backup destination; the default is all destinations")
LABELS: Final = {
    "label.KEY": Query(  # In OpenAPI, each property of an object is a separate parameter.
        "only resources with this label; use one parameter per label, such as label.team=shop",
        Schema(dict[str, str], propertyNames={"pattern": r"^label\.."}),
    )
}
SELECTOR: Final = Query("a label selector, such as team in (shop, web),tier!=db")
