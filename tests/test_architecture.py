"""Who may import whom: folders are layers, and each third-party library has one door."""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]

# From the ground up: a module imports from its own folder and from those named before it. The
# ground is every module that lies directly in heroctl_core/, but for those on top.
LAYERS = (
    *("base", "state", "values", "crypto", "config", "snapshot", "raft", "locks", "tasks"),
    *("cache", "catalogue", "client", "backup", "alerts", "recovery", "server", "node", "top"),
    "heroctl_cli",
)
TOP = {"heroctl_core", "cluster", "control_plane", "scratch_process"}
# These know the engine by its port, so that tests and other engines can take its place.
ENGINE_BY_PORT = {"catalogue", "backup", "alerts", "server"}
PORT = {"raft.interface", "raft.members.membership"}

# Library → the modules that may import it, at the top or inside a function.
DOORS: dict[str, tuple[str, ...]] = {
    "apprise": ("alerts.channels",),
    "boto3": ("backup.storage.s3_client",),
    "botocore": ("backup.storage.s3_client",),
    "click": ("heroctl_cli.*",),
    "croniter": ("base.schedule",),
    "cryptography": ("crypto.*",),
    "httptools": ("client.response_parser", "server.http.request"),
    "jinja2": ("heroctl_cli.console.rendering",),
    "msgpack": ("base.codec",),
    "pydantic": ("config.schema", "config.load", "config.explain"),
    "pydantic_core": ("config.explain",),
    "pysyncobj": ("raft.pysyncobj_adapter",),
    "yaml": ("config.yaml_text",),
    "zstandard": ("snapshot.sections",),
}

# What would make two machines that apply the same commands differ, or wait.
BANNED_IN_STATE = {
    *("asyncio", "datetime", "io", "logging", "multiprocessing", "os", "pathlib", "random"),
    *("secrets", "select", "shutil", "socket", "subprocess", "tempfile", "threading", "time"),
    "uuid",
}
BANNED_CALLS_IN_STATE = {"open", "print", "input", "id", "hash", "SystemClock"}
BANNED_EVERYWHERE = {"pickle", "cPickle", "dill", "marshal", "shelve"}


@dataclass(frozen=True, slots=True)
class Import:
    """One imported module and its line. `target` is a module of ours or a library's name."""

    target: str
    line: int
    ours: bool


def module_name(path: Path) -> str:
    """`raft.pysyncobj_adapter` for heroctl_core/raft/pysyncobj_adapter.py; a folder's `__init__` is
    the folder's name."""
    parts = list(path.relative_to(ROOT).with_suffix("").parts)
    if parts[-1] == "__init__":
        parts.pop()
    if len(parts) > 1 and parts[0] == "heroctl_core":
        parts.pop(0)
    return ".".join(parts)


def sources() -> dict[str, tuple[Path, str]]:
    """Module name → path and source text of every module of both packages."""
    tops = (ROOT / "heroctl_core", ROOT / "heroctl_cli")
    paths = [path for top in tops for path in sorted(top.rglob("*.py"))]
    return {module_name(path): (path, path.read_text(encoding="utf-8")) for path in paths}


def layer_of(module: str) -> str:
    """The layer of a module: its folder, `ground` or `top`."""
    folder, _, name = module.partition(".")
    if module in TOP:
        return "top"
    return folder if name or folder in LAYERS else "base"


def imports(module: str, source: str, known: set[str], *, is_package: bool) -> Iterator[Import]:
    """Every import of a module, also the ones inside functions and under TYPE_CHECKING."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield _import(alias.name, None, node.lineno, known)
        elif isinstance(node, ast.ImportFrom):
            base = _absolute(module, node, is_package=is_package)
            for alias in node.names:
                yield _import(base, alias.name, node.lineno, known)


def _absolute(module: str, node: ast.ImportFrom, *, is_package: bool) -> str:
    if not node.level:
        return node.module or ""
    outside = module.startswith(("heroctl_cli", "heroctl_core"))
    parts = (module if outside else f"heroctl_core.{module}").split(".")
    parts = parts[: len(parts) - node.level + (1 if is_package else 0)]
    return ".".join([*parts, *(node.module or "").split(".")]).rstrip(".")


def _import(base: str, name: str | None, line: int, known: set[str]) -> Import:
    top = base.split(".", 1)[0]
    if top not in ("heroctl_core", "heroctl_cli"):
        return Import(base if name is None else f"{base}.{name}", line, ours=False)
    inner = base.removeprefix("heroctl_core.")
    if name is not None and (deeper := f"{inner}.{name}".removeprefix("heroctl_core.")) in known:
        return Import(deeper, line, ours=True)
    return Import(inner, line, ours=True)


def problems(module: str, source: str, known: set[str], *, is_package: bool = False) -> list[str]:
    """What is wrong with one module, one line each; empty when it keeps to layers and doors."""
    layer = layer_of(module)
    found: list[str] = []
    for item in imports(module, source, known, is_package=is_package):
        told = _wall(layer, item.target) if item.ours else _door(module, layer, item.target)
        found += [f"{module}:{item.line} {text}" for text in told]
    if layer == "state":
        found += [f"{module}:{line} {text}" for line, text in _impure(source)]
    return found


def _wall(layer: str, target: str) -> Iterator[str]:
    other = layer_of(target)
    if LAYERS.index(other) > LAYERS.index(layer):
        yield f"imports {target}: {layer} is below {other}"
    elif layer in ENGINE_BY_PORT and other == "raft" and target not in {"raft", *PORT}:
        yield f"imports {target}: {layer} knows the engine by raft.interface"
    elif layer == "heroctl_cli" and other in ("state", "raft"):
        yield f"imports {target}: the command line uses the public surface and the client"


def _door(module: str, layer: str, target: str) -> Iterator[str]:
    top = target.split(".", 1)[0]
    if BANNED_EVERYWHERE & set(target.split(".")):
        yield f"imports {target}: nothing is ever unpickled"
    if top in sys.stdlib_module_names:
        if layer == "state" and top in BANNED_IN_STATE:
            yield f"imports {top}: state/ is a function from values to values"
        return
    if top not in DOORS:
        yield f"imports {top}, a library without a door: name its one module in DOORS"
    elif not any(fnmatchcase(module, pattern) for pattern in DOORS[top]):
        yield f"imports {top}, whose door is {' '.join(DOORS[top])}"


def _impure(source: str) -> Iterator[tuple[int, str]]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Name) and node.id in BANNED_CALLS_IN_STATE:
            yield node.lineno, f"uses {node.id}: no clock, no I/O, no hash of this process"


def test_every_module_keeps_to_the_walls_and_doors() -> None:
    """A module imports from below, and libraries only at their door."""
    known = sources()
    found = [
        problem
        for module, (path, source) in known.items()
        for problem in problems(module, source, set(known), is_package=path.stem == "__init__")
    ]
    assert not found, "\n" + "\n".join(found)


def test_every_folder_is_a_layer() -> None:
    """Who makes a folder decides where it stands; a layer without a folder would be dead."""
    folders = {path.parent.name for path in (ROOT / "heroctl_core").glob("*/__init__.py")}
    assert folders | {"base", "top", "heroctl_cli"} == set(LAYERS)


def test_tests_sleep_in_one_place() -> None:
    """What tells nobody when it happens is polled there, with a deadline; all else is awaited."""
    sleeps = re.compile(r"time\.sleep\(|Event\(\)\.wait\(\d")
    files = {path for path in (ROOT / "tests").rglob("*.py") if sleeps.search(path.read_text())}
    assert files == {ROOT / "tests/harness/polling.py"}


KNOWN = {
    "errors",
    "base.codec",
    "state.rules",
    "raft",
    "raft.interface",
    "raft.pysyncobj_adapter",
    "catalogue.resources.jobs",
}


@pytest.mark.parametrize(
    ("module", "line", "words"),
    [
        ("state.rules", "import time", "values to values"),
        ("state.rules", "def f():\n    from random import choice", "values to values"),
        ("state.rules", "def f():\n    return open('x')", "no I/O"),
        ("state.rules", "from ..raft.interface import Mode", "is below"),
        ("errors", "from .catalogue import jobs", "is below"),
        (
            "catalogue.resources.jobs",
            "from ...raft.pysyncobj_adapter import Engine",
            "by raft.interface",
        ),
        ("server.routes", "from ..raft import pysyncobj_adapter", "by raft.interface"),
        ("raft.log.entry_log", "import pysyncobj.journal", "whose door is raft.pysyncobj_adapter"),
        ("control_plane", "def f():\n    import boto3", "whose door is backup.storage.s3"),
        ("base.codec", "from pickle import loads", "unpickled"),
        ("raft.pysyncobj_adapter", "import pysyncobj.pickle", "unpickled"),
        ("client.http_client", "import requests", "without a door"),
        (
            "heroctl_cli.main",
            "from heroctl_core.raft.pysyncobj_adapter import Engine",
            "public surface",
        ),
    ],
)
def test_a_breach_is_found(module: str, line: str, words: str) -> None:
    """Each kind of breach gives exactly one sentence that says what to do."""
    found = problems(module, line, KNOWN)
    assert len(found) == 1, found
    assert words in found[0]


@pytest.mark.parametrize(
    ("module", "line"),
    [
        ("state.rules", "import hashlib\nfrom ..errors import ConfigError"),
        ("raft.pysyncobj_adapter", "from pysyncobj import SyncObj\nfrom .interface import Mode"),
        ("catalogue.resources.jobs", "from ...raft.interface import Mode"),
        ("control_plane", "from .raft.pysyncobj_adapter import Engine"),
        ("heroctl_cli.main", "import click\nfrom heroctl_core.errors import UsageError"),
    ],
)
def test_what_is_allowed_is_not_a_breach(module: str, line: str) -> None:
    """The wall has gates: allowed imports give no sentence."""
    assert problems(module, line, KNOWN) == []
