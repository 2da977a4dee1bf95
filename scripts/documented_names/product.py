"""Check whether the installed product has a documented name. Only public interfaces are used."""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import inspect
import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click
from click.testing import CliRunner

import heroctl_core
from heroctl_cli.main import heroctl

MISSING: Final = object()
DATA: Final = object()  # An attribute that only instances have.


class Product:
    """The installed product: a running node, its clients, the commands, routes, keys and errors."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        home = stack.enter_context(tempfile.TemporaryDirectory())
        table = heroctl_core.Extension("table", lambda *_: {})
        node = heroctl_core.ControlPlane.open(data_dir=f"{home}/node", extensions=[table])
        cp = stack.enter_context(node)
        client = stack.enter_context(heroctl_core.Client(cp.address))
        self.roots: dict[str, object] = {
            "cp": cp,
            "client": client,
            "async_client": heroctl_core.AsyncClient(cp.address),
        }
        schema = json.loads(CliRunner().invoke(heroctl, ["config", "schema"]).stdout)
        groups = iter_commands(heroctl, "heroctl")
        self.spellings = {line: group for group in groups for line in group}
        self.lines = {
            *self.spellings,
            *iter_routes(client.request("GET", "/v1/openapi.json").body),
            *iter_keys(schema, schema),
            *iter_errors(),
            *iter_fixtures(),
        }

    def find(self, path: str) -> Any:
        """Return the object at a dotted path, DATA for an instance attribute, or MISSING."""
        first, *rest = path.replace('["NAME"]', ".[]").split(".")
        value: Any = self.roots.get(first, heroctl_core)
        for name in rest if first in (*self.roots, "heroctl_core") else (first, *rest):
            if value is DATA or value is MISSING:
                return MISSING
            value = value["table"] if name == "[]" else find_member(value, name)
        return value

    def has(self, line: str) -> bool:
        """Check one line of the list."""
        kind, _, text = line.partition(" ")
        if kind == "python":
            return self.find(text) is not MISSING
        if kind == "call":
            path, _, arguments = text.removesuffix(")").partition("(")
            return accepts(self.find(path), arguments.split(", ") if arguments else [])
        if kind == "keyword":
            path, name = text.split()
            function = self.find(path)
            return function is DATA or name in {p.name for p in list_parameters(function) or ()}
        if kind == "subclass":
            error, base = map(self.find, text.split())
            return inspect.isclass(error) and inspect.isclass(base) and issubclass(error, base)
        return line in self.lines


def find_member(owner: object, name: str) -> object:
    """Return a member without calling more than the properties that lead to services."""
    if inspect.ismodule(owner) and not hasattr(owner, name):
        module = f"{owner.__name__}.{name}"
        exists = hasattr(owner, "__path__") and importlib.util.find_spec(module) is not None
        return importlib.import_module(module) if exists else MISSING
    with contextlib.suppress(AttributeError):
        return getattr(owner, name)
    for base in owner.__mro__ if inspect.isclass(owner) else ():
        assigned = getattr(getattr(vars(base).get("__init__"), "__code__", None), "co_names", ())
        if name in (*getattr(base, "__annotations__", ()), *assigned):
            return DATA
    return MISSING


def list_parameters(function: Any) -> list[inspect.Parameter] | None:
    """Return the parameters that callers pass, or None if a compiled function does not tell."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return None
    return [each for each in parameters if each.name not in ("self", "cls")]


def accepts(function: object, arguments: list[str]) -> bool:
    """Check that `function` accepts the listed arguments by position, by name, and if omitted."""
    if not callable(function):
        return False
    if (parameters := list_parameters(function)) is None:
        return True
    signature = inspect.Signature(parameters)
    end = next((n for n, each in enumerate(arguments) if each.startswith("*")), len(arguments))
    positional = [each.rstrip("=") for each in arguments[:end]]
    named = [each for each in arguments[end:] if not each.startswith("*")]
    required = [each for each in arguments[:end] if not each.endswith("=")]
    stars = {
        len(each) - len(each.lstrip("*")) for each in arguments if each.strip("*") != each != "*"
    }
    kinds = {1: inspect.Parameter.VAR_POSITIONAL, 2: inspect.Parameter.VAR_KEYWORD}
    try:
        bound = signature.bind(*positional, **{each.rstrip("="): None for each in named})
        signature.bind(*required, **{each: None for each in named if not each.endswith("=")})
    except TypeError:
        return False
    has_stars = {kinds[count] for count in stars} <= {each.kind for each in parameters}
    return has_stars and all(bound.arguments.get(name) == name for name in positional)


def iter_commands(command: click.Command, words: str) -> Iterator[list[str]]:
    """Yield the line of each command, and for each option the lines of all its spellings."""
    context = click.Context(command)
    yield [f"command {words}"]
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            yield [
                f"command {words} {each}" for each in (*parameter.opts, *parameter.secondary_opts)
            ]
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            if inner := command.get_command(context, name):
                yield from iter_commands(inner, f"{words} {name}")


def iter_routes(document: dict[str, Any]) -> Iterator[str]:
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"route {method.upper()} {path}"
            yield route
            for parameter in operation.get("parameters", ()):
                if parameter["in"] != "path":
                    yield f"{route} {parameter['in']} {parameter['name']}"
            for content in operation.get("requestBody", {}).get("content", {}).values():
                schema = content.get("schema", {})
                title = schema.get("$ref", "").rpartition("/")[2]
                schema = document["components"]["schemas"].get(title, schema)
                yield from (f"{route} body {name}" for name in schema.get("properties", ()))


def iter_keys(schema: object, root: dict[str, Any], prefix: str = "") -> Iterator[str]:
    if not isinstance(schema, dict) or prefix.count(".") > 8:
        return
    if "$ref" in schema:
        yield from iter_keys(root["$defs"][schema["$ref"].rpartition("/")[2]], root, prefix)
    for name, inner in schema.get("properties", {}).items():
        yield f"key {prefix}{name}"
        yield from iter_keys(inner, root, f"{prefix}{name}.")
    variants = (each for word in ("anyOf", "oneOf", "allOf") for each in schema.get(word, ()))
    for inner in (schema.get("items"), schema.get("additionalProperties"), *variants):
        yield from iter_keys(inner, root, prefix)


def iter_errors(
    error: type[heroctl_core.HeroctlError] = heroctl_core.HeroctlError,
) -> Iterator[str]:
    yield f"exit {error.exit_code} {error.reason} {error.http_status}"
    for subclass in error.__subclasses__():
        yield from iter_errors(subclass)
    if error is heroctl_core.CommandRejected:  # The class of an instance depends on its reason.
        for reason in (
            "conflict",
            "denied",
            "invalid",
            "not_found",
            "request_expired",
            "too_large",
        ):
            made = heroctl_core.CommandRejected(reason, "")
            yield f"exit {made.exit_code} {made.reason} {made.http_status}"


def iter_fixtures() -> Iterator[str]:
    """Yield the fixtures that the source of the pytest plugin defines."""
    for file in Path(heroctl_core.__file__).parent.glob("testing/*.py"):
        source = file.read_text(encoding="utf-8")
        for name in re.findall(r"@pytest\.fixture.*\n(?:async )?def (\w+)", source):
            yield f"fixture {name}"
