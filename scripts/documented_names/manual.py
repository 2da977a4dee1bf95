"""List the names that the manual and the examples show."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import heroctl_core

from .product import MISSING, Product, list_parameters

_PAGES: Final = (
    *("README.md", "docs/README.md", "docs/tutorials/*", "docs/how-to/*", "docs/explanation/*"),
    *("examples/**/*", "docs/reference/python/*", "docs/reference/*"),
)
# This page describes the promise itself, so the names that it mentions are not shown in use.
_NOT_SHOWN: Final = "docs/reference/stability.md"
_CLIENTS: Final = ("client", "async_client")
_SHARED_SECTIONS: Final = {
    "cp.RESOURCES": "jobs secrets settings ingress nodes locks tasks "
    "acl.policies acl.roles acl.tokens",
    "cp.VERSIONED": "jobs secrets settings",
}


def list_documented_names(checkout: Path, product: Product) -> list[str]:
    """Return the sorted promises of a checkout's manual. `product` must be that checkout's code."""
    shown: set[str] = set()
    for page in (page for pattern in _PAGES for page in checkout.glob(pattern)):
        name = page.relative_to(checkout).as_posix()
        if page.is_file() and name != _NOT_SHOWN and "__pycache__" not in name:
            shown.update(filter(None, read_page(name, page.read_text(encoding="utf-8"), product)))
    # The reference describes a node's calls once, and a client lacks some of them.
    return sorted(filter(product.has, shown))


def format_call(path: str, function: object, shown: set[str]) -> str | None:
    """Return the line for the parameters of `function` whose names are `shown`."""
    if (parameters := list_parameters(function)) is None:
        return None
    parts: list[str] = []
    for each in parameters:
        is_starred = each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
        is_required = each.default is each.empty and not is_starred
        is_closed = any(part.startswith("*") for part in parts)
        if each.name not in shown and not is_required:
            parts += [] if is_closed else ["*"]  # The positions of later ones are not shown either.
        elif is_starred:
            parts.append("*" * (1 + (each.kind is each.VAR_KEYWORD)) + each.name)
        else:
            parts += ["*"] if each.kind is each.KEYWORD_ONLY and not is_closed else []
            parts.append(each.name + "=" * (not is_required))
    return f"call {path}({', '.join(parts).removesuffix('*').rstrip(', ')})"


def expand(path: str) -> list[str]:
    """Return the paths for which a heading of the reference stands. Clients have the same calls."""
    section, _, name = path.rpartition(".")
    if section in _SHARED_SECTIONS:
        services = _SHARED_SECTIONS[section].split()
        if name.startswith("delete"):
            services.remove("locks")
        return [each for service in services for each in expand(f"cp.{service}.{name}")]
    if path.startswith("cp."):
        return [path, *(client + path.removeprefix("cp") for client in _CLIENTS)]
    roots = {"ControlPlane": "cp", "Client": "client", "AsyncClient": "async_client"}
    return [f"{roots[section]}.{name}" if section in roots and name != "open" else path]


def list_words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text))


def read_python_reference(text: str, product: Product) -> Iterator[str | None]:
    """Yield the candidates of one page of docs/reference/python/."""
    for section in re.split(r"(?m)^## ", text)[1:]:
        title = section.partition("\n")[0]
        head, *entries = re.split(r"(?m)^### ", section)
        fields, _, constructor = head.partition("Constructor arguments:")
        items = re.findall(r"(?m)^- (`.*?`)(?:: |$)", fields)
        names = [name for item in items for name in re.findall(r"(?:^|`, )`(\w+)", item)]
        if not re.fullmatch(r"[\w.]+(\[.*\])?", title) or title == "Versions":
            names = []
        elif inspect.isfunction(value := product.find(title)):
            yield f"python {title}"
            yield format_call(title, value, list_words(head.split("\n")[1]))
            names = []
        else:
            yield from (f"python {path}" for path in expand(title))
            mentioned = re.findall(r"`([a-z]\w*)`", fields.partition("\n- ")[0])
            names += [each for each in mentioned if product.find(f"{title}.{each}") is not MISSING]
            if constructor:
                yield format_call(title, value, set(re.findall(r"`(\w+)`", constructor)))
            elif hasattr(value, "__dataclass_fields__") and any(" = " in item for item in items):
                yield format_call(title, value, set(names))
        yield from (f"python {path}" for name in names for path in expand(f"{title}.{name}"))
        calls = [(entry.split("\n")[0], entry.split("\n")[1]) for entry in entries]
        for line in re.findall(r"(?m)^Also has.*", section):
            calls += [(f"{title}.{name}", "") for name in re.findall(r"\.(\w+)`\]", line)]
        for heading, signature in calls:
            for path in expand(heading):
                yield f"python {path}"
                if inspect.isroutine(value := product.find(path)):
                    # A link has the arguments of the linked entry.
                    is_linked = not signature.startswith("`")
                    public = {p.name for p in list_parameters(value) or () if p.name[0] != "_"}
                    yield format_call(path, value, public if is_linked else list_words(signature))
    parents: list[str] = []
    for indent, name, member in re.findall(r"(?m)^( *)- (?:\*\*`(\w+)`\*\*|`(\w+)`)", text):
        if name:
            parents[len(indent) // 4 :] = [name]
            yield f"python {name}"
            yield from (f"subclass {name} {base}" for base in parents[-2:-1])
        elif parents:
            yield f"python {parents[len(indent) // 4 - 1]}.{member}"


def read_python_uses(text: str, product: Product) -> Iterator[str]:
    """Yield the imports and dotted names of a guide, and the members and keywords that it uses."""
    paths = set(re.findall(r"(?<![\w./-])(?:cp|client|heroctl_core|[A-Z]\w+)(?:\.\w+)*", text))
    for module, names in re.findall(r"from (heroctl_core[\w.]*) import (\([^)]*\)|[\w, ]+)", text):
        paths |= {f"{module}.{name}" for name in re.findall(r"(?<!as )\b\w+", names)}
    code = " ".join(re.findall(r"(?s)```.*?```|`[^`\n]+`", text)) if text.startswith("# ") else text
    members = set(re.findall(r"[.`]([a-z]\w*)", code))
    keywords = set(re.findall(r"(\w+)=", code))
    for path in paths:
        if path.split(".")[0] not in list_words(code):
            continue
        while "." in path and product.find(path) is MISSING:
            path = path.rpartition(".")[0]
        value = product.find(path)
        path = re.sub(r"^heroctl_core\.(?=\w+$)", "", path) if not inspect.ismodule(value) else path
        if value is MISSING or path in ("cp", "client", "heroctl_core") or "._" in path:
            continue
        yield f"python {path}"
        found = {path: value}
        if inspect.ismodule(value):  # As in "import `Scheduler` from `heroctl_core.orchestration`".
            names = list_words(code) & {*getattr(value, "__all__", ())}
            yield from (f"python {path}.{name}" for name in names)
        if inspect.isclass(value) and path.startswith("heroctl_core."):  # The reference omits it.
            for name in members & {*vars(value), *value.__init__.__code__.co_names}:
                if product.find(f"{path}.{name}") is MISSING or name in dir(dict):
                    continue
                found[f"{path}.{name}"] = product.find(f"{path}.{name}")
                yield f"python {path}.{name}"
        for name, function in found.items():
            used = keywords & {each.name for each in list_parameters(function) or ()}
            if name.startswith("heroctl_core."):
                yield from (f"keyword {name} {keyword}" for keyword in used)
    if "pytest" in text or "def test_" in text:
        yield from (
            f"fixture {name}" for name in list_words(code) if product.has(f"fixture {name}")
        )


def read_commands(text: str, product: Product) -> Iterator[str]:
    """Yield the commands of command lines and headings, with the options that follow them."""
    sections = re.findall(r"(?ms)^## (heroctl.*?)$(.*?)(?=^## |\Z)", text)
    lines = re.findall(r"(?=\b(heroctl(?: [a-z][\w-]*)+)((?:\\\n|[^`\n|;])*))", text)
    for words, rest in (*sections, *lines):
        while not product.has(f"command {words}"):
            words = words.rpartition(" ")[0]
        yield f"command {words}"
        rest = rest.replace("[client options]", " -o --output --addr --context ")
        options = re.findall(r"(?<![\w-])--?[a-zA-Z][\w-]*", rest)
        for line in filter(product.has, (f"command {words} {option}" for option in options)):
            # A section names a shared option briefly, and links to its full description.
            yield from product.spellings[line] if rest.startswith("\n") else [line]


def read_routes(text: str, product: Product) -> Iterator[str]:
    """Yield the routes of api.md, with the parameters that a row or the section Lists names."""
    common = set(re.findall(r"`([\w.-]+)`", text.partition("## Lists")[2].partition("\n## ")[0]))
    for route, row in re.findall(r"(?m)^\| `([A-Z]+ /\S*)` \|(.*)", text):
        yield f"route {route}"
        names = set(re.findall(r"`([\w.-]+)`", row)) | (common if "(#lists)" in row else set())
        names |= {"If-Match", "If-None-Match"} if "*Conditional" in row else set()
        names |= {"kind", "name", "meta"} if "Body:" in row else set()  # See http.md.
        names |= {"Idempotency-Key"} if "*Keyed" in row else set()
        lines = (
            f"route {route} {at} {name}" for at in ("query", "header", "body") for name in names
        )
        yield from filter(product.has, lines)


def read_page(name: str, text: str, product: Product) -> Iterator[str | None]:
    if name.startswith("docs/reference/python/"):
        yield from read_python_reference(text, product)
    elif name == "docs/reference/python.md":
        exports = re.findall(r"`(\w+)`", text.partition("## Common arguments")[0])
        yield from (f"python {each}" for each in exports if each in heroctl_core.__all__)
    elif name.endswith((".md", ".py")):
        yield from read_python_uses(text, product)
    yield from read_commands(text, product)
    if name == "docs/reference/api.md":
        yield from read_routes(text, product)
    if name == "docs/reference/configuration.md":
        yield from (f"key {key}" for key in re.findall(r"(?m)^(?:\| `|## )([\w.]+)", text))
    if name == "docs/reference/errors.md":
        for code, reason, status in re.findall(r"(?m)^\| (\d+) \| `(\w+)` (\d+)", text):
            yield f"exit {code} {reason} {status}"
