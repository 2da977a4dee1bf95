"""Everything that a program written against HeroCtl may rely on, one line each.

The list of record is docs/reference/surface.txt. `surface` lists what the code offers: Python names
with their arguments, commands with their options, requests with their parameters, configuration
keys, and errors with their codes. A Python name enters the list only through `update_list`'s
`published` argument; the other lines come from declarations that are public by nature.
"""

from __future__ import annotations

import inspect
import re
import tempfile
import warnings
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, is_dataclass
from enum import Enum
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules
from typing import Any, Final

import click

import heroctl_core
from heroctl_cli.main import heroctl
from heroctl_core import AsyncClient, Client, ControlPlane, errors, toolkit
from heroctl_core.base.deprecation import DeprecatedAlias
from heroctl_core.base.hidden_names import HiddenAlias, HidesNames
from heroctl_core.config.keys import KEYS
from heroctl_core.raft.runtime import Runtime
from heroctl_core.server.openapi import build_openapi_document
from heroctl_core.server.routes import ROUTES

LIST_FILE: Final = Path(__file__).resolve().parents[2] / "docs/reference/surface.txt"
UNLISTED_ADVICE: Final = """\
These Python names or arguments are reachable, but docs/reference/surface.txt does not list them.
Unless users need one, start it with an underscore or keep it out of the public classes and modules.
To support it in every later release, run: scripts/generate --publish NAME"""
# The reference page leaves out these internal and deprecated names. The surface still lists them.
INSIDE: Final = {
    *("advance", "begin_due", "catch_up", "claim", "closed", "collection", "deletion"),
    *("drill_host", "epoch", "evaluate", "examine", "here", "keyed_by_name", "leases"),
    *("lifecycle", "look", "look_again", "may_see", "name_of", "note_end", "noun", "of_bytes"),
    *("of_row", "planned", "position", "prefix", "recognise", "reversion", "right"),
    *("build_value", "decode_row", "get_row_name", "list_local", "measure_idle", "record_end"),
    *("spool_dir", "stored", "table", "time_ms", "value"),
}
# Import paths of internal modules that an earlier manual documented.
OLD_HOMES: Final = {
    "crypto.keys": "generate_key_file",
    "interpreter": "let_threads_alternate",
    "snapshot.archive": "outline",
    "state.envelope": "new_request_id",
}


def surface() -> list[str]:
    """Return every name that a program can reach, sorted."""
    library = {*python(), *reachable_lines(), *list_module_names()}
    return sorted({*library, *commands(heroctl, "heroctl"), *requests(), *codes(), *keys()})


def python() -> Iterator[str]:
    """List the library's public names with their arguments."""
    return (f"python {name.path}{name.arguments}" for name in names())


def list_module_names() -> Iterator[str]:
    """List the names in the public modules, with their arguments."""
    subjects = [f"toolkit.{module.name}" for module in iter_modules(toolkit.__path__)]
    for path in ("errors", "limits", "orchestration", "settings_source", *subjects):
        module = import_module(f"heroctl_core.{path}")
        own = [
            name
            for name, value in vars(module).items()
            if not name.startswith("_")
            and (name.isupper() or getattr(value, "__module__", None) == module.__name__)
        ]
        for name in getattr(module, "__all__", own):
            own_name = Name(f"{module.__name__}.{name}", getattr(module, name))
            is_described = path == "orchestration"  # Its classes' members are public too.
            for public in (
                describe_name(own_name.path, own_name.value) if is_described else [own_name]
            ):
                yield f"python {public.path}{public.arguments}"


@dataclass(frozen=True, slots=True)
class Name:
    """A public name of the library, such as `Jobs` or `ControlPlane.jobs.put`.

    `value` is the class, function, property or attribute value. For a dataclass field it is the
    class attribute of that name.
    """

    path: str
    value: Any

    @property
    def arguments(self) -> str:
        """The formatted signature, or an empty string if the value is not a function."""
        return arguments(self.value) if inspect.isfunction(self.value) else ""


def names() -> Iterator[Name]:
    """Yield every documented public name of the library."""
    with tempfile.TemporaryDirectory() as folder, ControlPlane.open(data_dir=folder) as opened:
        found = {name: getattr(opened, name) for name in list_public_attributes(opened)}
    parts = {
        name: part
        for name, part in found.items()
        if type(part).__module__.startswith("heroctl_core.") and not is_dataclass(part)
    }
    kinds = {type(part) for part in parts.values()}
    for name in heroctl_core.__all__:
        value = getattr(heroctl_core, name)
        is_part = inspect.isclass(value) and value in kinds
        yield from [Name(name, value)] if is_part else describe_name(name, value)
    for module, name in OLD_HOMES.items():
        home = import_module(f"heroctl_core.{module}")
        yield from describe_name(f"heroctl_core.{module}.{name}", getattr(home, name))
    yield from attributes("ControlPlane", opened)
    for name, part in parts.items():
        if name not in INSIDE:
            yield from members(f"ControlPlane.{name}", type(part), without=INSIDE)
            yield from attributes(f"ControlPlane.{name}", part)


def reachable_lines() -> list[str]:
    """List every public attribute that a program can reach from a control plane or a client.

    Unlike `names`, this includes attributes that the manual does not document.
    """
    with tempfile.TemporaryDirectory() as folder, ControlPlane.open(data_dir=folder) as opened:
        address = f"unix:{folder}/unused.sock"  # A client connects only on its first request.
        with Client(address) as client:
            roots = (opened, client, AsyncClient(address))
            found = [name for root in roots for name in reachable_names(root)]
    return [f"python {name.path}{name.arguments}" for name in found]


def reachable_names(root: object) -> Iterator[Name]:
    """Walk the public attributes of `root` breadth first, visiting each HeroCtl object once."""
    pending = deque([(type(root).__name__, root)])
    visited = {id(root): root}
    while pending:
        path, owner = pending.popleft()
        for name in list_public_attributes(owner):
            if isinstance(owner, tuple) and hasattr(tuple, name):
                continue
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                value = getattr(owner, name)  # Deprecated aliases are public too.
            yield Name(f"{path}.{name}", getattr(value, "__func__", value))
            if _has_public_members(value) and id(value) not in visited:
                visited[id(value)] = value
                pending.append((f"{path}.{name}", value))


def list_public_attributes(owner: object) -> list[str]:
    """Return the attributes without an underscore, including those that `dir` hides."""
    attributes = object.__dir__(owner) if isinstance(owner, HidesNames) else dir(owner)
    return sorted(name for name in attributes if not name.startswith("_"))


def _has_public_members(value: object) -> bool:
    """Return whether the walk descends into `value`. The inside of the Raft engine is private."""
    is_ours = type(value).__module__.startswith("heroctl_core.")
    return is_ours and not isinstance(value, Enum | BaseException | Runtime)


def describe_name(path: str, value: Any) -> Iterator[Name]:
    """Yield a name and, for a class, its constructor and members."""
    yield Name(path, value)
    if not inspect.isclass(value) or issubclass(value, errors.HeroctlError):
        return
    if "__init__" in vars(value) and value is not ControlPlane:
        yield Name(path, vars(value)["__init__"])
    yield from members(path, value, without=() if is_dataclass(value) else INSIDE)


def members(path: str, of: type, *, without: Collection[str] = ()) -> Iterator[Name]:
    """Yield the public members that HeroCtl defines on a class, in source order."""
    own = [base for base in of.__mro__ if base.__module__.startswith("heroctl_core")]
    written = (n for base in own for n in (*inspect.get_annotations(base), *vars(base)))
    for name in dict.fromkeys(written):
        if not name.startswith("_") and name not in without:
            value = inspect.getattr_static(of, name, None)
            if isinstance(value, DeprecatedAlias | HiddenAlias):
                value = getattr(of, name)
            yield Name(f"{path}.{name}", getattr(value, "__func__", value))


def attributes(path: str, part: object) -> Iterator[Name]:
    """Yield the public instance attributes of a service object."""
    for name, value in vars(part).items():
        if not name.startswith("_") and name not in INSIDE:
            yield Name(f"{path}.{name}", getattr(value, "__func__", value))


def list_public_parameters(function: Any) -> list[inspect.Parameter]:
    """Return the parameters that programs pass.

    A private one stays if a public positional parameter follows, because it affects that position.
    """
    public: list[inspect.Parameter] = []
    for parameter in reversed([*inspect.signature(function).parameters.values()]):
        shifts_others = any(later.kind is later.POSITIONAL_OR_KEYWORD for later in public)
        is_private = parameter.name.startswith("_") and parameter.default is not parameter.empty
        if parameter.name not in ("self", "cls") and (shifts_others or not is_private):
            public.insert(0, parameter)
    return public


def arguments(function: Any) -> str:
    """Format a signature as `(name, spec, *, expect=)`, where `=` marks a default."""
    shown: list[str] = []
    for parameter in list_public_parameters(function):
        if parameter.kind is parameter.KEYWORD_ONLY and not any(s.startswith("*") for s in shown):
            shown.append("*")
        stars = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}.get(parameter.kind.name, "")
        has_default = parameter.default is not parameter.empty
        shown.append(f"{stars}{parameter.name}{'=' if has_default else ''}")
    return f"({', '.join(shown)})"


def commands(command: click.Command, words: str) -> Iterator[str]:
    """List a command with its arguments, options and subcommands."""
    context = click.Context(command)
    yield f"command {words}"
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            yield from (
                f"command {words} {name}" for name in (*parameter.opts, *parameter.secondary_opts)
            )
        elif parameter.name:
            yield f"command {words} {parameter.name.upper()}"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            if inner := command.get_command(context, name):
                yield from commands(inner, f"{words} {name}")


def requests() -> Iterator[str]:
    """List the HTTP operations with their ids, parameters and body fields."""
    described = build_openapi_document(ROUTES)
    for path, methods in described["paths"].items():
        for method, operation in methods.items():
            request = f"request {method.upper()} {path}"
            yield from (request, f"{request} operation {operation['operationId']}")
            for parameter in operation["parameters"]:
                yield f"{request} {parameter['in']} {parameter['name']}"
            for content in operation.get("requestBody", {}).get("content", {}).values():
                schema = content.get("schema", {})
                title = schema.get("$ref", "").rpartition("/")[2]
                schema = described["components"]["schemas"].get(title, schema)
                for name in schema.get("properties", {}):
                    yield f"{request} body {name}"


def codes() -> Iterator[str]:
    """List each error with its exit code and HTTP status."""
    kinds = [
        (error.__name__, error.reason, error.exit_code, error.http_status)
        for error in vars(errors).values()
        if inspect.isclass(error) and issubclass(error, errors.HeroctlError)
    ]
    kinds += [("CommandRejected", why, *numbers) for why, numbers in errors.REJECT_REASONS.items()]
    return (f"error {name} {why} exit {code} http {http}" for name, why, code, http in kinds)


def keys() -> Iterator[str]:
    """List the keys of server.yaml."""
    return (f"key {key}" for key in KEYS)


def read_list() -> list[str]:
    """Return the lines of docs/reference/surface.txt."""
    return LIST_FILE.read_text(encoding="utf-8").splitlines()


def find_unlisted(listed: Iterable[str], offered: Iterable[str]) -> list[str]:
    """Return the Python names and signatures that the code offers and the list lacks."""
    return sorted(line for line in set(offered) - set(listed) if line.startswith("python "))


def has_name(line: str, name: str) -> bool:
    """Return whether a Python line is about `name`, such as `jobs.put`, or one of its members."""
    return f".{name}." in f".{_strip_arguments(line).removeprefix('python ')}."


def update_list(
    listed: Collection[str], offered: Collection[str], published: Collection[str]
) -> list[str]:
    """Return the list with all non-Python lines, and the Python lines of the `published` names.

    The new signature of a published function replaces its old one.
    """
    unlisted = find_unlisted(listed, offered)
    withheld = {line for line in unlisted if not any(has_name(line, name) for name in published)}
    pending = set(map(_strip_arguments, withheld))
    old_signatures = {line for line in listed if _strip_arguments(line) in pending}
    return sorted(set(offered) - withheld | old_signatures)


def lost(before: Iterable[str], now: Iterable[str]) -> list[str]:
    """Return the lines of `before` on which a program can no longer rely.

    A function may gain optional arguments.
    """
    there = set(now)
    functions = {_strip_arguments(line): line for line in there if "(" in line}
    return [
        line
        for line in before
        if line not in there
        and not (
            "(" in line and _accepts_calls(functions.get(_strip_arguments(line), ""), all_of=line)
        )
    ]


def _strip_arguments(line: str) -> str:
    return line.partition("(")[0]


def _accepts_calls(function: str, *, all_of: str) -> bool:
    """Check whether `function` accepts every call that the signature `all_of` accepts."""
    (now, now_named) = _split_arguments(function)
    (old, old_named) = _split_arguments(all_of)
    by_name = {name.rstrip("="): name for name in (*now, *now_named)}
    if not function or any(by_name.get(n.rstrip("=")) not in (n, f"{n}=") for n in old + old_named):
        return False
    places = [name.rstrip("=") for name in now][: len(old)]
    known = {name.rstrip("=") for name in (*old, *old_named)}
    return places == [name.rstrip("=") for name in old] and all(
        name.endswith("=") or name.startswith("*") or name in known for name in by_name.values()
    )


def _split_arguments(line: str) -> tuple[list[str], list[str]]:
    """Split a signature into its positional and keyword-only arguments."""
    inner = re.sub(r"^[^(]*\(|\)$", "", line)
    names = [name for name in inner.split(", ") if name]
    at = next((i for i, name in enumerate(names) if name.startswith("*")), len(names))
    return names[:at], [name for name in names[at:] if name != "*"]
