"""The registry of the kinds of rows that users work with: jobs, secrets, settings and the rest.

The state machine, permissions, archives, the API and the command line derive their tables from
`KINDS`. Stored formats are not derived: command numbers, the order of an archive's standard
sections and the schema of each command are written out where they are used.
"""

from __future__ import annotations

from typing import Final

from .deferred import dataclass


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of row.

    Attributes:
        name: The `kind` of its documents, and its noun in messages.
        collection: Its name in API paths and watch prefixes, and the attribute of its service.
        table: The table that stores it. Name a new table `ext-heroctl-COLLECTION`, so that older
            nodes and archive readers preserve its rows.
        fields: The fields of every stored row, besides the revisions, version and timestamps.
        optional_fields: The fields that a stored row may omit, besides its history.
        encoded_field: The field that holds a JSON value as canonical msgpack, if there is one.
        irregular_plural: The plural in messages, if it differs from `collection`.
        is_versioned: Whether rows keep their earlier versions and can be reverted.
        is_transactional: Whether a transaction may write, delete and expect rows.
        example: A document for `put --help`. Kinds without one cannot be written as documents.
        command_help: The help of a standard command group, for a kind that has no module in
            heroctl_cli/commands/.
    """

    name: str
    collection: str
    table: str
    fields: tuple[str, ...]
    optional_fields: tuple[str, ...] = ()
    encoded_field: str = ""
    irregular_plural: str = ""
    is_versioned: bool = False
    is_transactional: bool = False
    example: str = ""
    command_help: str = ""

    @property
    def plural(self) -> str:
        """The plural noun for this kind of resource, as used in messages."""
        return self.irregular_plural or self.collection

    @property
    def prefix(self) -> str:
        """The prefix of this kind's row keys. It is empty except for access control kinds."""
        return f"{self.name}/" if self.table == "acl" else ""

    @property
    def resource(self) -> str:
        """The resource type that policy rules use for this kind."""
        return "acl" if self.prefix else self.name

    @property
    def path(self) -> tuple[str, ...]:
        """The segments of this kind's API path after /v1/, such as ("acl", "tokens")."""
        return ("acl", self.collection) if self.prefix else (self.collection,)


# The order is that of dependency: a token refers to roles and policies, and a route to a job.
_DECLARED: Final = (
    Kind(
        "node",
        "nodes",
        table="nodes",
        fields=("address", "labels", "resources"),
        optional_fields=("state", "state_ms", "status", "status_ms", "status_revision", "ttl_s"),
        is_transactional=True,
        example="""\
name: node-1
address: 10.20.0.11
labels: {hall: a}
resources: {cpu: 16, memory_mb: 65536}""",
    ),
    Kind(
        "policy",
        "policies",
        table="acl",
        fields=("rules",),
        example="""\
name: shop-deployers
rules:
  - {resource: job, name: "shop-*", actions: [read, write]}
  - {resource: job, name: shop-db, actions: [write], effect: deny}""",
    ),
    Kind(
        "role",
        "roles",
        table="acl",
        fields=("policies",),
        example="""\
name: deployers
policies: [shop-deployers]""",
    ),
    Kind(
        "token",
        "tokens",
        table="acl",
        fields=("expires_ms", "name", "policies", "secret_hash"),
        optional_fields=("roles",),
        example="""\
name: ci
policies: [shop-deployers]
expires: IN_A_YEAR""",
    ),
    Kind(
        "job",
        "jobs",
        table="jobs",
        fields=("labels", "spec"),
        optional_fields=("status", "status_ms", "status_revision"),
        encoded_field="spec",
        is_versioned=True,
        is_transactional=True,
        example="""\
name: shop-web
labels: {team: shop}
spec: {image: "shop/web:2.14", replicas: 2}""",
    ),
    Kind(
        "secret",
        "secrets",
        table="secrets",
        fields=("metadata", "sealed"),
        is_versioned=True,
        is_transactional=True,
        example="""\
name: db-password
value: "correct horse battery staple"
metadata: {owner: shop}""",
    ),
    Kind(
        "setting",
        "settings",
        table="ext-heroctl-settings",
        fields=("value",),
        encoded_field="value",
        is_versioned=True,
        is_transactional=True,
        example="""\
name: shop/limits
value: {orders_per_minute: 120, express: true}""",
        command_help="Manage configuration values for your services. A setting is a named JSON "
        "value. Use heroctl secret for confidential values.",
    ),
    Kind(
        "ingress",
        "ingress",
        table="ingress",
        fields=("host", "job", "path", "port", "tls"),
        irregular_plural="ingress routes",
        is_transactional=True,
        example="""\
name: shop
host: shop.example.org
path: /
job: shop-web
port: 8080""",
    ),
    Kind(
        "metrics",
        "metrics",
        table="metrics",
        fields=("count", "labels", "last_ms", "last_units", "points", "scale", "series", "step_ms"),
        optional_fields=("last", "rise"),
        irregular_plural="metric series",
        example="""\
series: cpu
labels: {node: node-1}
start: AN_HOUR_AGO
step_s: 60
values: [1.0, 2.5]""",
    ),
    Kind(
        "lock",
        "locks",
        table="locks",
        fields=("holder", "lease", "note", "ttl_ms"),
        optional_fields=("broken_ms", "is_hold"),
    ),
    Kind("task", "tasks", table="ext-heroctl-tasks", fields=("record",), encoded_field="record"),
)
KINDS: Final = {kind.name: kind for kind in _DECLARED}
# The kinds that `heroctl apply` and the API's batch operations accept.
DOCUMENT_KINDS: Final = {kind.name: kind for kind in _DECLARED if kind.example}
TRANSACTIONAL_KINDS: Final = {kind.name: kind for kind in _DECLARED if kind.is_transactional}
# The kinds that are archived beyond the standard sections, by table.
EXTRA_SECTIONS: Final = {kind.table: kind for kind in _DECLARED if kind.table.startswith("ext-")}
# The resource types that a policy's rule can name.
RESOURCES: Final = frozenset(
    {"*", "backup", "extension", "operator", "snapshot", *(k.resource for k in KINDS.values())}
)
