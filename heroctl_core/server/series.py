"""Operations on the metric series that the cluster stores."""

from __future__ import annotations

from typing import Annotated, Any, Final

from ..responses.common import PageJson, WrittenJson
from ..responses.resources import SampleJson, SamplesWrittenJson, SeriesJson
from ..services.access_control.authorization import Actor
from ..state.points import Sample
from . import documents
from .declaration import operation
from .node_interface import ApiNode
from .query import CONSISTENCY, LABELS, PREFIX, SELECTOR, SINCE, Consistency, Query, integer
from .route import Retry
from .schemas import INTEGER, NAME, TIME, any_of, choice, closed
from .wire import ApiCall

_SAMPLES_PER_WRITE: Final = 4000  # This many samples fit comfortably into one log entry.
_FIELDS: Final = {
    "kind?": choice("metrics"),
    "series": NAME,
    "meta?": Any,
    "labels?": dict[str, str] | None,
}
_STEPS: Final = {
    "start?": any_of(TIME, INTEGER) | None,
    "step_s?": float | None,
    "values?": list[float] | None,
}
DOCUMENT: Final = closed(
    {**_FIELDS, "samples?": list[SampleJson] | None, **_STEPS}, title="MetricsDocument"
)
_SAMPLES_QUERY: Final = {
    **LABELS,
    "selector": SELECTOR,
    "since": SINCE,
    "until": Query("the end time, exclusive"),
    "step_s": integer("return one sample per this many seconds", 7 * 24 * 3600),
    "aggregate": Query(
        "the function that combines the samples of a step: mean, min, max, last ..."
    ),
    "consistency": CONSISTENCY,
}


@operation("GET /v1/metrics", permission="list on metrics")
def list_metrics(
    node: ApiNode, actor: Actor, prefix: Annotated[str | None, PREFIX], consistency: Consistency
) -> PageJson[SeriesJson]:
    """List all metric series with their latest values, in a single response."""
    all_series = node.metrics.list(prefix or "", consistency=consistency, actor=actor)
    items = [documents.serialize_series(series, with_samples=False) for series in all_series]
    return {"kind": "metrics", "items": items, "next": None}


@operation("GET /v1/metrics/{name:.+}", permission="read on metrics", query=_SAMPLES_QUERY)
def get_metrics(node: ApiNode, actor: Actor, name: str, call: ApiCall) -> PageJson[SeriesJson]:
    """Return the samples of a metric series, grouped by labels.

    `label.KEY=VALUE`, `selector`, `since` and `until` filter the samples. `step_s` and `aggregate`
    downsample them.
    """
    since = call.query.get("since")
    until = call.query.get("until")
    step_s = _SAMPLES_QUERY["step_s"].read(call, "step_s")
    all_series = node.metrics.get(
        name,
        labels=call.selector,
        start_ms=0 if since is None else documents.parse_time_ms("since", since),
        end_ms=None if until is None else documents.parse_time_ms("until", until),
        step_ms=None if step_s is None else step_s * 1000,
        aggregate=call.query.get("aggregate", "mean"),
        consistency=call.consistency,
        actor=actor,
    )
    items = [documents.serialize_series(series, with_samples=True) for series in all_series]
    return {"kind": "metrics", "items": items, "next": None}


@operation(
    "POST /v1/metrics",
    permission="write on metrics",
    retry=Retry.WITH_KEY,
    body=DOCUMENT | [DOCUMENT],
)
def append_metrics(node: ApiNode, actor: Actor, call: ApiCall) -> SamplesWrittenJson:
    """Append the samples of one metrics document, or of a list of documents in one write.

    The request is safe to repeat, because a sample replaces any earlier one with the same time.
    """
    if isinstance(call.body, list):
        batch = [_parse_metrics_document(call._replace(body=document)) for document in call.body]
        count = sum(len(samples) for _, _, samples in batch)
        written = node.metrics.append_all(batch, request_id=call.request_id, actor=actor)
        return {"revision": written.revision, "samples": count}
    name, labels, samples = _parse_metrics_document(call)
    revision = 0
    for first in range(0, max(len(samples), 1), _SAMPLES_PER_WRITE):
        part = samples[first : first + _SAMPLES_PER_WRITE]
        revision = node.metrics.append(name, part, labels=labels, actor=actor).revision
    return {"revision": revision, "samples": len(samples)}


@operation(
    "DELETE /v1/metrics/{name:.+}",
    permission="delete on metrics",
    retry=Retry.WITH_KEY,
    query=LABELS,
)
def delete_metrics(node: ApiNode, actor: Actor, name: str, call: ApiCall) -> WrittenJson:
    """Delete the metric series with this name, optionally filtered by `label.KEY=VALUE`."""
    written = node.metrics.delete(name, labels=call.labels, request_id=call.request_id, actor=actor)
    return written.to_json()


def _parse_metrics_document(call: ApiCall) -> tuple[str, Any, list[Sample]]:
    body = documents.validate_fields(call, "metrics", DOCUMENT.json["properties"], key="series")
    name = documents.require_field(body, "metrics", "series")
    return name, body.get("labels"), documents.parse_samples(body)
