"""The page on the Python API, made from the docstrings of the library."""

from __future__ import annotations

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import is_dataclass
from enum import EnumType
from functools import cached_property
from typing import Any, Final

from public_surface import Name, names

import heroctl_core
from heroctl_core import errors
from heroctl_core.catalogue import reads, writes

# Classes that a program finds as parts of a control plane.
PARTS: Final = {
    "ControlPlane": "cp",
    "ExtensionTable": 'cp.extensions["NAME"]',
    "Policies": "cp.acl.policies",
    "Roles": "cp.acl.roles",
    "Tokens": "cp.acl.tokens",
}
ROWS: Final = """\
Jobs, secrets, ingress routes, nodes, policies, roles and tokens have these calls. `V` is the type
of such a row, as `Job`.
"""
# Classes whose calls several parts have: they are told once.
SHARED: Final = {
    "Resource": ("Every kind of row", ROWS),
    "Versioned": ("Versions of jobs and secrets", "Both keep their last versions.\n"),
}
# Arguments that the head describes.
COMMON: Final = {"actor", "consistency", "request_id"}
# Public, and of use only to the server and to a node's own work.
INTERNAL: Final = {
    *("ages", "api_tls", "change", "change_archive", "expire", "forget", "go_on", "has_room"),
    *("is_operators", "push", "put_first", "put_run", "record", "records", "release", "start"),
    *("add_missed", "confirm_renewal", "is_unfiltered", "schedule_notification"),
    *("tell", "to_json", "wants", "Watch.begin", "Watch.end"),
    *(f"ControlPlane.{part}.close" for part in ("alerts", "restore_tests", "watches")),
}
HEAD: Final = f"""\
What `heroctl_core` exports, and what a control plane, here `cp`, carries. `help(cp.jobs.put)` says
the same. Examples that run: [embedding.md](../how-to/embedding.md). What later releases keep:
[stability.md](stability.md).

| Argument | Meaning |
|---|---|
| `actor` | who asks, as `cp.acl.authenticate` tells; by default `OPERATOR`, who may do everything |
| `expect` | the revision that the row must have; 0: it must not exist |
| `request_id` | the same for a write and its retries; `new_request_id` makes one |
| `consistency` | `"linearizable"`, or `"stale"` for this node's copy |

## Calls that write
{writes.WRITE_GUARANTEES}

## Calls that read
{reads.READ_GUARANTEES}
"""
TYPES: Final = """\
## Types
What the API shows as well has `to_json()`. `Command`, `Consistency`, `Outcome` and `Sample` are
names for annotations.
"""
ERRORS: Final = """\
## Errors
Each says what you may do now, and its `hint` names the way out. The indented ones are kinds of the
one above.
"""
MARKS: Final = {
    writes.WRITE_GUARANTEES: "[Writes](#calls-that-write). ",
    reads.READ_GUARANTEES: "[Reads](#calls-that-read). ",
}


def python_page() -> str:
    """All of it but the title."""
    found = [name for name in names() if not name.path.startswith("heroctl_core.")]
    owners = {name.path.rpartition(".")[0] for name in found}
    sections = {title: [text] for title, text in SHARED.values()}
    for name in found:
        is_owner = name.path in owners
        title = _title(name.path if is_owner else name.path.rpartition(".")[0], name.value)
        text = about(name.value) if is_owner else entry(name)
        lines = sections.setdefault(title, [])
        if text and text not in lines and not (is_owner and lines):
            lines.append(text)
    functions, control_plane = sections.pop(""), sections.pop("cp")
    parts = sorted(title for title in sections if title.startswith("cp."))
    types = sorted(sections.keys() - {*parts, *(title for title, _ in SHARED.values())})
    shown = [HEAD, "## Functions", *functions, "\n## ControlPlane", *control_plane]
    for title in (*(title for title, _ in SHARED.values()), *parts):
        shown += [f"\n## {title}", *sections[title]]
    shown.append(f"\n{TYPES}")
    for title in types:
        shown += [f"### {title}", *sections[title], ""]
    return "\n".join([*shown, ERRORS, *error_list(errors.HeroctlError)])


def _title(owner: str, value: object) -> str:
    """The section in which a class or part has its members."""
    title = PARTS.get(owner, re.sub("^ControlPlane", "cp", owner))
    if title.startswith("cp.") and inspect.isfunction(value):
        return SHARED.get(value.__qualname__.partition(".")[0], (title, ""))[0]
    return title


def about(value: Any) -> str:
    """What stands at the head of a section: a docstring, and the fields or members."""
    if inspect.isfunction(value):  # a constructor, which the fields tell
        return ""
    is_told = inspect.isclass(value) or isinstance(value, property | cached_property)
    of: Any = value if is_told else type(value)
    return f"{doc(of)}\n{fields(of) if is_dataclass(of) or isinstance(of, EnumType) else ''}"


def fields(of: Any) -> str:
    """The fields of a dataclass or the members of an enumeration, with their comments."""
    source = textwrap.dedent(inspect.getsource(of))
    (definition,) = ast.parse(source).body
    assert isinstance(definition, ast.ClassDef)
    written = [part for part in definition.body if isinstance(part, ast.AnnAssign | ast.Assign)]
    written = [part for part in written if not ast.unparse(part).startswith("_")]
    written = [part for part in written if "DeprecatedAlias(" not in ast.unparse(part)]
    lines = source.splitlines()[written[0].lineno - 1 : written[-1].end_lineno]
    return f"\n```python\n{exported(textwrap.dedent(chr(10).join(lines)), of)}\n```\n"


def entry(name: Name) -> str:
    """One call or property; nothing for what a program has no use for."""
    value, last = name.value, name.path.rpartition(".")[2]
    if {last, name.path} & INTERNAL:
        return ""
    function = getattr(value, "fget", getattr(value, "func", value))
    # Some calls are there under a second name.
    if not inspect.isfunction(function) or function.__name__ != last:
        return ""
    taken = "" if function is not value else f"({', '.join(arguments(function))})"
    returned = exported(function.__annotations__.get("return", "None"), function)
    return f"- `{last}{taken} -> {returned}` – {textwrap.indent(doc(function), '  ').lstrip()}"


def arguments(function: Any) -> Iterator[str]:
    """Each with its type and default, but for those that mean the same everywhere."""
    has_star = False
    for parameter in inspect.signature(function).parameters.values():
        is_required = parameter.default is parameter.empty
        if parameter.name in ("self", "cls") or (parameter.name in COMMON and not is_required):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            has_star = True
            yield "*"
        text = exported(f"{parameter.name}: {parameter.annotation}", function)
        yield text if is_required else f"{text} = {parameter.default!r}"


def exported(annotation: str, used_by: Any) -> str:
    """The annotation, by the names that `heroctl_core` gives to its classes."""
    module = vars(sys.modules[used_by.__module__])
    for name, there in heroctl_core._ORIGINAL_NAMES.items():
        if module.get(there) is getattr(heroctl_core, name):
            annotation = re.sub(rf"\b{there}\b", name, annotation)
    return re.sub(r"\b(builtins|c)\.", "", annotation)


def doc(value: Any) -> str:
    """The docstring, with a link for the promise that many calls share."""
    text = inspect.getdoc(value) or ""
    for promise, mark in MARKS.items():
        if text.endswith(promise):
            return mark + text.removesuffix(promise).rstrip()
    return text


def error_list(error: type[errors.HeroctlError], depth: int = 0) -> Iterator[str]:
    """An error that is exported, and below it its kinds."""
    if error.__name__ in heroctl_core.__all__:
        yield f"{'  ' * depth}- `{error.__name__}` – {doc(error).replace(chr(10), ' ')}"
        for kind in error.__subclasses__():
            yield from error_list(kind, depth + 1)
