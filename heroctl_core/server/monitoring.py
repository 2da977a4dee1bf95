"""Operations for monitoring: the stream of changes, health probes and the node's own metrics."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from ..base.clock import SystemClock
from ..errors import CommandRejected, NodeFault, NotApplied, ReadOnly
from ..raft.interface import Mode
from ..services.access_control.acl import ANONYMOUS
from ..services.access_control.authorization import OPERATOR, Actor
from ..services.backup_records.backup_records import filter_copies, list_active_locations
from .declaration import declare_streaming_route, operation
from .node_interface import ApiNode
from .query import PREFIX, SINCE, flag
from .route import Route, StreamRoute
from .schemas import Json, Schema
from .status import STALLED_AFTER_S
from .wire import ApiReply

_EVENTS: Final = Schema(
    str,
    description="Server-sent events with JSON data. `put` and `delete` events have `cursor`, "
    "`revision`, `action`, `kind`, `name`, and the document as `value`. A `bookmark` event "
    "confirms that all changes up to its `cursor` have been sent, by a node that may be `age_s` "
    "seconds behind. With `rows`, it also has `elapsed_s`, the time since the stream began. "
    "A `rows` event is followed by a `put` for each row and then a `bookmark`. "
    "An `end` event carries a problem document. `prefix` is a collection followed by a name "
    "prefix, such as jobs/web.",
)
_ROWS: Final = flag("send all rows first, unless the watch can resume from `since`")
_WATCH_QUERY: Final = {"prefix": PREFIX, "since": SINCE, "rows": _ROWS}
WATCH: Final = declare_streaming_route(
    "GET /v1/watch",
    StreamRoute.WATCH,
    "watch",
    _WATCH_QUERY,
    _EVENTS,
    permission="`list` or `read` on at least one object; results are filtered",
    is_long_lived=True,
)


@operation("GET /livez", permission="none", returns={"status": str}, is_public=True, is_bound=True)
def get_livez(node: ApiNode) -> Json:
    """Check that this node's Raft thread is running (liveness probe)."""
    age_s = node.status().raft.tick_age_s
    if age_s > STALLED_AFTER_S:
        raise NodeFault(f"the Raft thread has been blocked for {age_s:.1f} s")
    return {"status": "ok"}


@operation(
    "GET /readyz",
    permission="none",
    returns={"status": str, "mode": Mode},
    is_public=True,
    is_bound=True,
)
def get_readyz(node: ApiNode) -> Json:
    """Check that this node accepts writes (readiness probe)."""
    node_status = node.status()
    if node_status.mode is Mode.STARTING:
        raise NotApplied("this node is not part of the cluster yet, or has not applied its log yet")
    if not node_status.has_quorum:
        raise ReadOnly(f"mode is {node_status.mode}")
    if node_status.raft.role == "learner":
        raise NotApplied("this node is not a voter yet")
    if not node_status.is_ready:
        raise NotApplied(node_status._write_obstacle or "no leader is known")
    return {"status": "ok", "mode": str(node_status.mode)}


@operation("GET /metrics", permission="any token", returns=Any, is_scrape=True, is_bound=True)
def get_node_metrics(node: ApiNode, actor: Actor) -> ApiReply:
    """Return the node's own metrics that the token may see, in the Prometheus text format.

    With `api.metrics_require_token: false`, every caller gets all of them without a token.
    """
    if actor.name == ANONYMOUS:
        error = CommandRejected(
            "denied", "no token was given", hint="send one, or set api.metrics_require_token: false"
        )
        error.http_status = 401
        raise error
    return _render_metrics(node, actor)


def make_metrics_public(route: Route) -> Route:
    """Return a variant of the `/metrics` route that needs no token; keep other routes as is."""
    if route is not get_node_metrics:
        return route
    return replace(route, handler=lambda node, *_: _render_metrics(node, OPERATOR), is_public=True)


def _render_metrics(node: ApiNode, actor: Actor) -> ApiReply:
    from .metrics import CONTENT_TYPE

    return ApiReply(render_metrics_text(node, actor).encode(), content_type=CONTENT_TYPE)


def render_metrics_text(node: ApiNode, actor: Actor) -> str:
    """Return the metrics that `actor` may see, in the Prometheus text format."""
    from ..backup.health.protection import read_confirmed_archives  # These imports are slow.
    from ..backup.health.safety import read_judged_archives
    from . import metrics

    node_status = node.status()
    now_ms = SystemClock().time_ms()
    locations = list_active_locations(
        node_status.destinations, (member.name for member in node_status.raft.members)
    )

    def collect_backups() -> dict[str, metrics.Samples]:
        judged = filter_copies(read_judged_archives(node.backups), locations)
        confirmed = filter_copies(read_confirmed_archives(node.backups), locations)
        return {
            **metrics.collect_backup_metrics(judged, node_status.destinations, now_ms),
            **metrics.collect_copy_metrics(confirmed),
        }

    extra_metrics = metrics.run_collectors(
        {
            "process": metrics.collect_process_metrics,
            "api": lambda: metrics.collect_refusal_metrics(node._refusals.count_by_route()),
            "backups": collect_backups,
            "restore_tests": lambda: metrics.collect_restore_test_metrics(
                node.backups.restore_tests(), now_ms
            ),
            "tasks": lambda: metrics.collect_task_metrics(node.tasks._list_local()),
            "jobs": lambda: metrics.collect_job_metrics(node.jobs._list_managed_statuses()),
        }
    )
    return metrics.render_exposition(node_status, extra_metrics, actor)
