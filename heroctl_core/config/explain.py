"""Pydantic's errors in the operator's words: what is wrong, and what is allowed. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, get_args

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from ..base.formatting import did_you_mean
from ..base.json_text import Path, Place
from ..base.redaction import HIDDEN, is_plain_word, looks_like_path
from .secret_paths import SECRET_KEYS, is_secret_path
from .yaml_text import Document

_HIDDEN: Final = object()

_TYPES: Final = {
    "bool_type": "true or false",
    "int_type": "a whole number",
    "string_type": "text",
    "list_type": "a list",
    "dict_type": "a mapping",
    "model_type": "a mapping",
    "is_instance_of": "text",
    "path_type": "text",
}

_FORMS: Final = {  # of text that has to look like something, by key
    "endpoint_url": "https:// or http://, then a host, as in https://minio.example.org:9000",
    "proxy_url": "https:// or http://, a host and a port, without a user and a path",
    "region": "letters, digits and '-', as in us-east-2",
}
_USER_AND_PASSWORD: Final = re.compile("//.*@")
# In these blocks a slip of the indentation or of a key can put a secret under any other key.
_SENSITIVE_KEYS: Final = frozenset({"alerts", "clusters", "drill", "secrets", "storage", "tls"})
_HARMLESS_TEXT: Final = re.compile(r"[a-z0-9._:/\[\]-]{0,48}|[A-Za-z -]{1,16}")


def problems(
    error: ValidationError, document: Document, root: type[BaseModel]
) -> Iterator[tuple[Place, Path, str]]:
    """Place, path and sentence for every error in `error`."""
    for details in error.errors(include_url=False):
        path = _in_document(details["loc"], document)
        if details["type"] == "extra_forbidden":
            place = document.keys.get(path, document.place(path))
            is_key = is_plain_word(str(path[-1]))  # Otherwise it may be part of a secret.
            yield place, path if is_key else path[:-1], _unknown(details, root)
        else:
            sentence = _sentence(details, path, document.typed.get(path))
            yield document.place(path), path, sentence


def plain_values_needed(error: ValidationError, document: Document) -> Iterator[tuple[Path, str]]:
    """Path and text of each text that stands where a number, or true or false, is needed."""
    for details in error.errors(include_url=False):
        if details["type"] in ("int_type", "bool_type") and isinstance(details["input"], str):
            yield _in_document(details["loc"], document), details["input"]


def keys_of(block: type[BaseModel]) -> list[str]:
    """The keys that `block` allows."""
    return [field.alias or name for name, field in block.model_fields.items()]


def _in_document(loc: Path, document: Document) -> Path:
    """The path as it is written: a single storage stands there without a list around it."""
    path: Path = ()
    for part in loc:
        if part == "[key]":
            continue  # pydantic's way to say that the key itself is wrong
        if (*path, part) in document.places or isinstance(part, str):
            path = (*path, part)
    return path


def _unknown(details: ErrorDetails, root: type[BaseModel]) -> str:
    *path, key = details["loc"]
    block = _block_at(root, tuple(path))
    allowed = keys_of(block) if block else []
    inside = [] if path else _inside(key, root)
    meant = f"; did you mean {' or '.join(inside)}?" if inside else did_you_mean(key, allowed)
    return f"unknown key{meant}; allowed: {', '.join(allowed)}"


def _inside(key: str | int, root: type[BaseModel]) -> list[str]:
    """The keys of that name which stand in a block, for who left the block out."""
    blocks = {name: field.annotation for name, field in root.model_fields.items()}
    return [
        f"{name}.{key}"
        for name, block in blocks.items()
        if isinstance(block, type) and key in keys_of(block)
    ]


def _sentence(details: ErrorDetails, path: Path, typed: str | None) -> str:
    kind, value, context = details["type"], details["input"], details.get("ctx", {})
    if kind == "value_error" and isinstance(value, str) and _may_be_secret(kind, path, value):
        return str(context["error"]).replace(repr(value), "the value")
    if SECRET_KEYS.intersection(path[-1:]):
        value = _HIDDEN
    elif _may_be_secret(kind, path, value):
        value = typed = HIDDEN
    if kind == "missing":
        return "is missing"
    if kind == "value_error":
        return str(context["error"])
    if kind in _TYPES:
        shown = _shown(value) if typed is None or value is _HIDDEN else typed
        return f"is {shown}; allowed: {_TYPES[kind]}{_hint(kind, value)}"
    if kind == "literal_error":
        return f"is {_shown(value)}; allowed: {context['expected']}"
    if kind == "string_pattern_mismatch":
        return f"is {_shown(value)}; allowed: {_FORMS[str(path[-1])]}"
    if kind == "greater_than_equal":
        return f"is {_shown(value)}; allowed: {context['ge']} or more"
    if kind == "less_than_equal":
        return f"is {_shown(value)}; allowed: {context['le']} or less"
    return f"is {_shown(value)}: {details['msg'].lower()}"


def _may_be_secret(kind: str, path: Path, value: object) -> bool:
    """Return whether a refused value may be a secret that was written in the wrong place."""
    if not isinstance(value, str | int | float) or isinstance(value, bool):
        return False
    key = next((part for part in reversed(path) if isinstance(part, str)), "")
    if key.endswith("_file") or is_secret_path(path):
        return not looks_like_path(str(value))
    if not isinstance(value, str) or _SENSITIVE_KEYS.isdisjoint(path):
        return False
    if kind in ("model_type", "list_type", "dict_type") or ("alerts" in path and "/" in value):
        return True
    return not _HARMLESS_TEXT.fullmatch(_USER_AND_PASSWORD.sub("//", value))


def _hint(kind: str, value: object) -> str:
    if kind == "string_type" and isinstance(value, bool | int | float):
        return ": quote this"
    if kind in ("int_type", "bool_type") and isinstance(value, str):
        return ", without quotes"
    return ""


def _shown(value: object) -> str:
    if isinstance(value, dict):
        return "a mapping"
    if isinstance(value, list):
        return "a list"
    if value is HIDDEN:
        return HIDDEN
    if value is _HIDDEN:
        return "a secret of another type"
    text = "empty" if value is None else _USER_AND_PASSWORD.sub("//(hidden)@", repr(value))
    return text if len(text) <= 60 else text[:57] + "..."


def _block_at(block: Any, path: Path) -> type[BaseModel] | None:
    """The class that describes the mapping at `path`."""
    for part in path:
        if block is None:
            return None
        if isinstance(part, int):
            continue  # an item of a list has the class that stands in the list's type
        field = _field(block, part)
        block = _model_in(field.annotation) if field is not None else block
    return block if isinstance(block, type) else None


def _field(block: type[BaseModel], key: str) -> Any:
    return next((f for n, f in block.model_fields.items() if (f.alias or n) == key), None)


def _model_in(annotation: Any) -> type[BaseModel] | None:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return annotation
    return next((found for a in get_args(annotation) if (found := _model_in(a))), None)
