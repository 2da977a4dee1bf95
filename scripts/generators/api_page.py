"""Generate the reference of the HTTP API from the declarations of its routes."""

from __future__ import annotations

import re
from typing import Final

from heroctl_core.server.route import Retry, Route
from heroctl_core.server.routes import ROUTES

from .markdown import GENERATED_NOTE, format_names, format_row

LIST_QUERY: Final = ("prefix", "contains", "limit", "after", "before", "consistency")
LIST_SUMMARY: Final = next(route.summary for route in ROUTES if route.id == "list_jobs")
HEAD: Final = f"""\
# HTTP API operations
{GENERATED_NOTE}

[http.md](http.md) explains requests, tokens and errors. Every node serves the full description,
with all schemas, in OpenAPI 3.1 at `/v1/openapi.json`.

- The command line and the library need the same [permissions](../how-to/access-control.md) as these
  routes. "None" means that a route needs no token.
- Required body fields are bold. A *conditional* route accepts `If-Match` and `If-None-Match`.
- If the outcome of a request is unknown, you may repeat a GET or a *repeatable* route. Repeat a
  *keyed* route with the same [`Idempotency-Key`](http.md#idempotent-retries); the Python clients do
  so unless it says *manual retry*.

## Lists
{LIST_SUMMARY}
Besides its own query parameters, each list accepts the header `X-Heroctl-Rows` and
{format_names(LIST_QUERY)}.
"""
# The starts of each section's paths after /v1/. The longest match wins.
SECTIONS: Final = {
    "Jobs, ingress and nodes": ("job", "ingress", "node"),
    "Secrets and settings": ("secret", "setting", "values", "keyring"),
    "Transactions, batches and watches": ("transaction", "read", "check", "batch", "watch"),
    "Locks and tasks": ("lock", "task"),
    "Metrics and extensions": ("metrics", "extensions"),
    "Access control and audit": ("acl", "token", "audit"),
    "Backup and restore": ("snapshot", "backup", "restore", "drill"),
    "Cluster and monitoring": ("",),
}
_RETRY_LABELS: Final = {
    Retry.SAFE: "*Repeatable.*",
    Retry.WITH_KEY: "*Keyed.*",
    Retry.MANUAL: "*Keyed, manual retry.*",
    Retry.NEVER: "*Not repeatable.*",
}
_MAX_REPEATED_WORDS: Final = 10


def get_section(route: Route) -> str:
    """Return the heading of the section that lists a route."""
    headings = {start: heading for heading, starts in SECTIONS.items() for start in starts}
    path = route.path.removeprefix("/v1/")
    return headings[max(filter(path.startswith, headings), key=len)]


def describe_route(route: Route) -> str:
    """Return the summary and the inputs of a route. A long summary appears only once."""
    first = next(other for other in ROUTES if other.summary == route.summary)
    summary = route.summary
    explained = ["If-Match", "If-None-Match", "Idempotency-Key"]
    if summary == LIST_SUMMARY and route.is_streamable and set(LIST_QUERY) <= set(route.query):
        summary = "A [list](#lists)."
        explained += [*LIST_QUERY, "X-Heroctl-Rows"]
    elif first is not route and len(summary.split()) > _MAX_REPEATED_WORDS:
        summary = f"Like `{first.method} {first.template}`."
    if route.is_conditional:
        summary += " *Conditional.*"
    if route.method != "GET" or route.retry is not Retry.SAFE:
        summary += f" {_RETRY_LABELS[route.retry]}"
    required = route.body.get("required", ())
    fields = [
        f"**`{name}`**" if name in required else f"`{name}`"
        for name in route.body.get("properties", ())
        if name in required or name not in ("kind", "name", "meta")
    ]
    inputs = {
        "Query": format_names(name for name in route.query if name not in explained),
        "Body": ", ".join(fields),
        "Header": format_names(name for name in route.headers if name not in explained),
    }
    return "<br>".join([summary, *(f"{label}: {text}" for label, text in inputs.items() if text)])


def render_route(route: Route) -> str:
    """Return the table row of a route."""
    request = f"`{route.method} {route.template}`"
    permission = re.sub(r"^(\w+) on (\w+)$", r"`\1` on `\2`", route.permission)
    return format_row((request, permission, describe_route(route)))


def render_api() -> str:
    """Render docs/reference/api.md."""
    lines = [HEAD]
    for heading in SECTIONS:
        lines.append(f"## {heading}")
        lines.append("| Request | Permission | Description |\n|---|---|---|")
        lines += [render_route(route) for route in ROUTES if get_section(route) == heading]
        lines.append("")
    return "\n".join(lines)
