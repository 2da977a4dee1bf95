"""What callers get of the catalogue: frozen values, the same embedded and over HTTP.

Standard library only: a program that only talks to a cluster loads no engine.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass, field
from typing import Any, Literal

from ..state.points import Sample
from .value import shown


@dataclass(frozen=True, slots=True)
class Written:
    """A write that is on a quorum. `revision` is the state's revision right after it, and the one
    that the row now has: the next `expect`. Only the status of a job leaves the row's as it was."""

    revision: int

    def to_json(self) -> dict[str, Any]:
        """As the API answers."""
        return {"revision": self.revision}


@dataclass(frozen=True, slots=True)
class Change:
    """One row as it is after `revision`, or what a deletion dropped. A secret's value is never in
    it."""

    cursor: str
    revision: int
    action: Literal["put", "delete"]
    kind: str  # job | secret | setting | policy | role | token | ingress | node | lock | ext-NAME
    name: str
    value: Any  # a Job, Secret, Policy, ...; an ExtensionRow of an extension

    def to_json(self) -> dict[str, Any]:
        """As JSON has it."""
        shown = {"cursor": self.cursor, "revision": self.revision, "action": self.action}
        return {**shown, "kind": self.kind, "name": self.name, "value": self.value.to_json()}


@dataclass(frozen=True, slots=True)
class Job:
    """A job as it was at `revision`."""

    name: str
    spec: dict[str, Any]
    labels: dict[str, str]
    version: int  # rises when a put changes something
    revision: int
    created_ms: int
    modified_ms: int
    status: dict[str, Any] | None = None  # what was observed, by whoever runs the job
    status_ms: int | None = None
    problem: str | None = None  # why this node cannot show the row completely

    def to_json(self) -> dict[str, Any]:
        """The job as JSON has it; the API puts what the cluster knows into `meta`."""
        return shown("job", self)


@dataclass(frozen=True, slots=True)
class Secret:
    """A secret as it was at `revision`; `value` is None in a list, and never in repr."""

    name: str
    metadata: dict[str, str]
    version: int
    revision: int
    created_ms: int
    modified_ms: int
    value: bytes | None = field(default=None, repr=False)

    def to_json(self) -> dict[str, Any]:
        """The secret as JSON has it; with its value, as text or base64, when it was read."""
        document = shown("secret", self)
        del document["value"]
        if self.value is not None:
            try:
                document["value"] = self.value.decode()
            except UnicodeDecodeError:
                document["value_base64"] = base64.b64encode(self.value).decode()
        return document


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting as it was at `revision`."""

    name: str
    value: Any  # what JSON can hold, null included
    version: int  # rises when a put changes something
    revision: int
    created_ms: int
    modified_ms: int
    problem: str | None = None  # why this node cannot show the row completely

    def to_json(self) -> dict[str, Any]:
        """The setting as JSON has it; the API puts what the cluster knows into `meta`."""
        return shown("setting", self)


@dataclass(frozen=True, slots=True)
class IngressRoute:
    """A route as it was at `revision`."""

    name: str
    host: str
    path: str
    job: str
    port: int
    tls: bool
    revision: int
    created_ms: int
    modified_ms: int

    def to_json(self) -> dict[str, Any]:
        """The route as JSON has it; the API puts what the cluster knows into `meta`."""
        return shown("ingress", self)


@dataclass(frozen=True, slots=True)
class Node:
    """A node as it was at `revision`."""

    name: str
    address: str
    labels: dict[str, str]
    resources: dict[str, int | float]
    revision: int
    created_ms: int
    modified_ms: int
    state: str | None = None  # ready | lost; None: it never sent a heartbeat
    state_ms: int | None = None  # when it came into this state
    ttl_s: int | None = None  # a node that is lost for so long is dropped
    seen_ms: int | None = None  # its last heartbeat, as the leader knows; None in a stale read

    def to_json(self) -> dict[str, Any]:
        """The node as JSON has it; the API puts what the cluster knows into `meta`."""
        return shown("node", self)


@dataclass(frozen=True, slots=True)
class MetricSeries:
    """One series with its labels. `samples` are (time in milliseconds, value) by time; a list of
    series leaves them out. `least` and `most` are of all samples there, before they came in steps;
    None where nobody looked at all."""

    series: str
    labels: dict[str, str]
    samples: tuple[Sample, ...]
    first_ms: int
    last_ms: int
    last: float  # the newest value
    least: float | None = None
    most: float | None = None

    def to_json(self) -> dict[str, Any]:
        """The series as JSON has it; the API puts what the cluster knows into `meta`."""
        return {
            "kind": "metrics",
            "series": self.series,
            "labels": self.labels,
            "first_ms": self.first_ms,
            "last_ms": self.last_ms,
            "last": self.last,
            "least": self.least,
            "most": self.most,
            "samples": [list(sample) for sample in self.samples],
        }


@dataclass(frozen=True, slots=True)
class HeldLock:
    """A lock that somebody holds. Its `revision` is the fence: it rises with each holder."""

    name: str
    holder: str
    note: str
    ttl_s: float
    revision: int
    created_ms: int  # since when it is held
    is_broken: bool = False  # it cannot be renewed, and is free after its ttl
    waiting: tuple[str, ...] = ()  # who would hold it, the first to come first; not in a stale copy

    def to_json(self) -> dict[str, Any]:
        """The lock as JSON has it; the API puts what the cluster knows into `meta`."""
        return {**shown("lock", self), "waiting": list(self.waiting)}


@dataclass(frozen=True, slots=True)
class ExtensionRow:
    """One row of an extension, as a watcher gets it."""

    section: str  # ext-NAME
    name: str
    row: bytes

    def to_json(self) -> dict[str, Any]:
        """As the API shows it: only the extension knows what is in the row."""
        return {"kind": self.section, "name": self.name, "row": base64.b64encode(self.row).decode()}


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """How a cluster is, seen from one of its nodes."""

    cluster: str
    node: str
    version: str
    mode: str  # see raft.port.Mode
    leader: str | None
    has_quorum: bool
    is_ready: bool  # a write sent to this node would be taken
    revision: int
    age_s: float | None  # how far its copy may be behind; None: it never was up to date
    warnings: list[str]
