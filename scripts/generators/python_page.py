"""Generate the Python API reference from the docstrings of the library."""

from __future__ import annotations

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Collection, Iterator
from dataclasses import is_dataclass
from enum import EnumType
from functools import cached_property
from typing import Any, Final

import heroctl_core
from heroctl_core import errors
from heroctl_core.base.hidden_names import list_hidden_names
from heroctl_core.catalogue import reads, writes

from .public_surface import Name, list_public_parameters, names

# The names that most programs need, and what each is for.
ESSENTIAL: Final = {
    "Client": "Connect to a cluster from another process",
    "AsyncClient": "The same client for asyncio",
    "ControlPlane": "Run a node inside your own process",
    "connect": "Share one node among the worker processes of a service",
    "Cluster": "Annotate code that accepts a `Client` or a `ControlPlane`",
    "Job": "A job definition, as `cp.jobs.get` returns it",
    "Secret": "A secret and its metadata",
    "Setting": "A configuration value",
    "Written": "The result of a write, with its revision",
    "Change": "One event of `cp.watch`",
    "LocalCopy": "A local cache that `cp.settings.follow` keeps up to date",
    "Lock": "A distributed lock from `cp.lock`",
    "Election": "A leader election from `cp.elect`",
    "ActiveRun": "The current run of a function that `cp.task` schedules",
    "HeroctlError": "The base class of all errors",
    "CommandRejected": "The request was refused; do not retry it unchanged",
    "NotFound": "The resource does not exist",
    "Conflict": "The resource is not at the expected revision; read it again",
    "NotApplied": "The request had no effect; it is safe to retry",
    "OutcomeUnknown": "A write may have been applied; retry it with the same `request_id`",
}
# The prefixes of the modules whose names belong to each topic. The longest match wins.
TOPICS: Final = {
    "Clients": "client cluster",
    "Resources and transactions": "values catalogue state",
    "Watches and local caches": "catalogue.watching cache",
    "Locks and scheduled tasks": "locks tasks values.tasks catalogue.locks catalogue.tasks",
    "Controllers": "controller",
    "Access control and audit": "catalogue.access_control catalogue.audit values.permissions",
    "Snapshots and backups": "backup snapshot crypto node.snapshots node.doctor catalogue.backup "
    "config.retention_policy values.backups",
    "Restores and restore tests": "responses.restores recovery node.restore_test_host",
    "Status, members and alerts": (
        "server raft alerts values.alerts catalogue.members catalogue.rotation"
    ),
    "Embedding and extensions": "control_plane config node base interpreter version "
    "state.extensions state.table_view catalogue.extensions typed_extension",
    "Errors": "errors",
}
# Classes that a program reaches as attributes of a control plane.
PARTS: Final = {
    "ControlPlane": "cp",
    "ControlPlane.repository": "BackupRepository",  # It is also used without a node.
    "ExtensionTable": 'cp.extensions["NAME"]',
    "Policies": "cp.acl.policies",
    "Roles": "cp.acl.roles",
    "Tokens": "cp.acl.tokens",
}
_RESOURCES: Final = """\
Jobs, secrets, settings, ingress routes, nodes, locks, tasks, policies, roles and tokens share these
methods. `V` is the type of the resource, such as `Job`. Locks have no `delete`.
"""
_COMMON_METHODS: Final = ("Methods of every resource", _RESOURCES)
# Base classes whose methods several services have. They are documented once.
SHARED: Final = {
    "ReadOnlyResource": _COMMON_METHODS,
    "Resource": _COMMON_METHODS,
    "Versioned": ("Versions", "Jobs, secrets and settings keep their most recent versions.\n"),
}
# Arguments that the introduction describes.
COMMON: Final = {"actor", "consistency", "request_id"}
# Their standard descriptions are omitted. A specific one, such as a required permission, stays.
_COMMON_TEXTS: Final = ("The caller whose permissions", '"linearizable", or', "An idempotency key")
# Public names that only the server and a node's own threads use.
INTERNAL: Final = {
    *("ages", "api_tls", "change", "change_archive", "expire", "forget", "go_on", "has_room"),
    *("is_operators", "push", "put_first", "put_run", "record", "records"),
    *("enter_block", "exit_block", "is_entered", "lose", "nest", "reset_after_fork"),
    *("View.release", "TableView.release", "RestoreTest.name_of"),
    *(f"Lock.{method}" for method in ("enter_block", "exit_block", "lose", "nest", "renewed")),
    *("add_missed", "confirm_renewal", "is_unfiltered", "schedule_notification"),
    *("tell", "to_json", "wants", "Watch.begin", "Watch.end"),
    *("list_managed", "list_managed_statuses", "list_warnings", "run_created_at", "unreadable"),
    *("open_catalog", "read_file_key", "find_abandoned_snapshots", "fetch_segments", "locate"),
    *("from_json", "from_config", "build_denial", "depends_on", "encode_command", "member_name"),
    *("Watch.needs_rows", "BackupKey.wrap", "BackupKey.unwrap", "BackupKey.derive"),
    "ControlPlane.backups.damage",
}
# Exported classes that only a node's own parts and the command line use.
INTERNAL_CLASSES: Final = {"DrillHost", "Leases", "Lifecycle", "Planned", "StoredBackups"}
# Exported classes of the services that a node hides, and the attributes that hold them.
HIDDEN_SERVICES: Final = {
    "ContinuousBackup": "continuous_backup",
    "Doctor": "doctor",
    "RestoreTests": "restore_tests",
    "Watches": "watches",
}
INTRODUCTION: Final = """\
Import every name from `heroctl_core`. On this page, `cp` is a `ControlPlane`; a `Client` has
[the same calls](../how-to/clients.md#one-interface). See also the
[embedding guide](../how-to/embedding.md) and the [stability policy](stability.md).
"""
CONVENTIONS: Final = f"""\
## Common arguments
| Argument | Meaning |
|---|---|
| `actor` | The caller, from `cp.acl.authenticate`. The default, `OPERATOR`, may do everything |
| `expect` | The revision that the row must have, or 0 if it must not exist |
| `request_id` | An idempotency key, shared by a write and its retries. See `new_request_id` |
| `consistency` | `"linearizable"`, or `"stale"` to read the node's local state |

## Calls that write
{writes.WRITE_GUARANTEES}

## Calls that read
{reads.READ_GUARANTEES}
"""
ERRORS: Final = """\
## Errors
The class of an error says whether a retry is safe, and its `hint` suggests the next step. Indented
errors are subclasses of the one above.
"""
MARKS: Final = {
    writes.WRITE_GUARANTEES: "[Writes](#calls-that-write). ",
    reads.READ_GUARANTEES: "[Reads](#calls-that-read). ",
}
_SECTION: Final = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?: +.*\n?)+)", re.M)


def python_page(listed: Collection[str]) -> str:
    """Return the page without its title. It has only names from `listed`, the public list."""
    paths = {line.removeprefix("python ").partition("(")[0] for line in listed} - INTERNAL_CLASSES
    hidden = tuple(f"ControlPlane.{attribute}." for attribute in HIDDEN_SERVICES.values())
    paths = {path for path in paths - {*HIDDEN_SERVICES} if not path.startswith(hidden)}
    sections = collect_sections(paths)
    lines = [INTRODUCTION, *list_names(sections, paths), CONVENTIONS]
    lines += ["## Functions", *sections.pop(""), "\n## ControlPlane", *sections.pop("cp")]
    services = sorted(title for title in sections if title.startswith("cp."))
    for title in (*dict(SHARED.values()), *services):
        lines += [f"\n## {title}", *sections.pop(title)]
    for topic in TOPICS:
        if types := sorted(name for name in sections if get_topic(name) == topic):
            lines.append(f"\n## {topic}")
        for name in types:
            lines += [f"\n### {name}", *sections[name]]
    return "\n".join([*lines, "", ERRORS, *error_list(errors.HeroctlError, paths)])


def collect_sections(paths: Collection[str]) -> dict[str, list[str]]:
    """Return the paragraphs of each class or service by its title. Functions have the title ""."""
    public = [name for name in names() if name.path in paths and "heroctl_core." not in name.path]
    owners = {name.path.rpartition(".")[0] for name in public}
    sections = {title: [text] for title, text in SHARED.values()}
    sections["Cluster"] = [doc(heroctl_core.Cluster)]
    for name in public:
        is_owner = name.path in owners
        title = _get_title(name.path if is_owner else name.path.rpartition(".")[0], name.value)
        text = about(name.value) if is_owner else entry(name)
        lines = sections.setdefault(title, [])
        if text and text not in lines and not (is_owner and lines):
            lines.append(text)
    return sections


def list_names(sections: Collection[str], paths: Collection[str]) -> Iterator[str]:
    """Yield the table of the essential names, and then all other names by topic."""

    def link(name: str) -> str:
        anchor = "errors" if get_topic(name) == "Errors" else name.lower()
        has_section = name in sections or name == "ControlPlane" or anchor == "errors"
        return f"[`{name}`](#{anchor})" if has_section else f"`{name}`"

    yield "## Essential names\n| Name | Purpose |\n|---|---|"
    yield from (f"| {link(name)} | {purpose} |" for name, purpose in ESSENTIAL.items())
    yield "\n## Other names by topic"
    remaining = [name for name in heroctl_core.__all__ if name in paths and name not in ESSENTIAL]
    for topic in TOPICS:
        others = (name for name in remaining if get_topic(name) == topic)
        yield f"- **{topic}:** {', '.join(map(link, others))}"
    yield ""


def get_topic(name: str) -> str:
    """Return the topic of an exported name. Raise ValueError if its module has none."""
    module = heroctl_core._MODULE_BY_NAME[name]
    prefixes = ((prefix, topic) for topic, text in TOPICS.items() for prefix in text.split())
    return max((len(prefix), topic) for prefix, topic in prefixes if module.startswith(prefix))[1]


def _get_title(owner: str, value: object) -> str:
    """Return the title of the section that lists a member of `owner`."""
    title = PARTS.get(owner, re.sub("^ControlPlane", "cp", owner))
    if title.startswith("cp.") and inspect.isfunction(value):
        return SHARED.get(value.__qualname__.partition(".")[0], (title, ""))[0]
    return title


def about(value: Any) -> str:
    """Return the start of a section: a docstring, and the fields or members."""
    if inspect.isfunction(value):  # The fields describe a constructor.
        return ""
    has_docstring = inspect.isclass(value) or isinstance(value, property | cached_property)
    of: Any = value if has_docstring else type(value)
    return f"{doc(of)}\n{fields(of) if is_dataclass(of) or isinstance(of, EnumType) else ''}"


def fields(of: Any) -> str:
    """Return the source of a dataclass's fields or an enumeration's members."""
    source = textwrap.dedent(inspect.getsource(of))
    (definition,) = ast.parse(source).body
    assert isinstance(definition, ast.ClassDef)
    written = [part for part in definition.body if isinstance(part, ast.AnnAssign | ast.Assign)]
    written = [part for part in written if not ast.unparse(part).startswith("_")]
    written = [part for part in written if "DeprecatedAlias(" not in ast.unparse(part)]
    if not written:  # It only inherits fields.
        return ""
    lines = source.splitlines()[written[0].lineno - 1 : written[-1].end_lineno]
    if "option(" in source:
        lines = [format_option(part) for part in written if "option(" in ast.unparse(part)]
    return f"\n```python\n{rewrite_annotation(textwrap.dedent(chr(10).join(lines)), of)}\n```\n"


def format_option(part: Any) -> str:
    """Show a field that `option` declares as a plain dataclass field with its default."""
    default = ast.unparse(part.value.args[0])
    if isinstance(part.value.args[0], ast.Name) and not default.isupper():
        default = f"field(default_factory={default})"
    declaration = f"{part.target.id}: {ast.unparse(part.annotation)}"
    return declaration if default == "REQUIRED" else f"{declaration} = {default}"


def is_internal(name: Name) -> bool:
    """Return whether the page leaves out `name` because only HeroCtl itself uses it."""
    owner, _, last = name.path.rpartition(".")
    kind = getattr(heroctl_core, owner, None)
    is_hidden = inspect.isclass(kind) and last in list_hidden_names(kind)
    return is_hidden or bool({name.path, last} & INTERNAL)


def entry(name: Name) -> str:
    """Describe a method or property, or return "" if it is internal or deprecated."""
    value = name.value
    last = name.path.rpartition(".")[2]
    if is_internal(name):
        return ""
    function = getattr(value, "fget", getattr(value, "func", value))
    # A function under a second name is an alias.
    if not inspect.isfunction(function) or function.__name__ != last:
        return ""
    if "warn_renamed" in function.__code__.co_names:
        return ""
    taken = "" if function is not value else f"({', '.join(arguments(function))})"
    returned = rewrite_annotation(function.__annotations__.get("return", "None"), function)
    signature = f"{'async ' * inspect.iscoroutinefunction(function)}{last}{taken} -> {returned}"
    return f"- `{signature}` – {textwrap.indent(doc(function), '  ').lstrip()}"


def arguments(function: Any) -> Iterator[str]:
    """Yield each parameter with its type and default, except the common ones."""
    has_star = False
    for parameter in list_public_parameters(function):
        is_required = parameter.default is parameter.empty
        if parameter.name in COMMON and not is_required:
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            has_star = True
            yield "*"
        stars = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}.get(parameter.kind.name, "")
        text = rewrite_annotation(f"{stars}{parameter.name}: {parameter.annotation}", function)
        yield text if is_required else f"{text} = {parameter.default!r}"


def rewrite_annotation(annotation: str, used_by: Any) -> str:
    """Rewrite an annotation to use the names that `heroctl_core` exports."""
    module = vars(sys.modules[used_by.__module__])
    for name, there in heroctl_core._ORIGINAL_NAMES.items():
        if module.get(there) is getattr(heroctl_core, name):
            annotation = re.sub(rf"\b{there}\b", name, annotation)
    return re.sub(r"\b(builtins|c)\.", "", annotation)


def doc(value: Any) -> str:
    """Return the docstring as Markdown, with a link instead of the shared guarantees."""
    text = inspect.getdoc(value) or ""
    for guarantees, mark in MARKS.items():
        if text.endswith(guarantees):
            text = mark + text.removesuffix(guarantees).rstrip()
    return re.sub(r"\n{3,}", "\n\n", _SECTION.sub(_render_section, text)).rstrip()


def _render_section(match: re.Match[str]) -> str:
    """Render a Google-style section, such as `Args:`, as a Markdown list."""
    title = match[1]
    body = textwrap.dedent(match[2])
    if title in ("Returns", "Yields"):
        return f"{title}:\n\n- {' '.join(body.split())}\n"
    items = []
    for item in re.split(r"\n(?=\S)", body.strip()):
        name, _, text = " ".join(item.split()).partition(": ")
        if title != "Args" or name not in COMMON or not text.startswith(_COMMON_TEXTS):
            items.append(f"- `{name}`: {text}\n" if text else f"- {name}\n")
    return f"{'Arguments' if title == 'Args' else title}:\n\n{''.join(items)}" if items else ""


def error_list(
    error: type[errors.HeroctlError], paths: Collection[str], depth: int = 0
) -> Iterator[str]:
    """Yield a list item for an exported error, and nested ones for its subclasses."""
    if error.__name__ in paths:
        text = textwrap.indent(doc(error), "  " * (depth + 1)).lstrip()
        yield f"{'  ' * depth}- `{error.__name__}` – {text}"
        for kind in error.__subclasses__():
            yield from error_list(kind, paths, depth + 1)
