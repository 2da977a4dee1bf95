"""Turn pydantic validation errors into messages that say what is wrong and what is allowed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, get_args

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from ..base.formatting import did_you_mean
from ..base.json_text import Path, TextPosition
from ..base.redaction import HIDDEN, is_plain_word, looks_like_path
from .secret_paths import SECRET_KEYS, is_secret_path
from .yaml_text import ParsedDocument

_SECRET_VALUE: Final = object()

_TYPE_NAMES: Final = {
    "bool_type": "true or false",
    "int_type": "a whole number",
    "string_type": "text",
    "list_type": "a list",
    "dict_type": "a mapping",
    "model_type": "a mapping",
    "is_instance_of": "text",
    "path_type": "text",
}

# Descriptions of the patterns that string values must match, by key.
_PATTERN_DESCRIPTIONS: Final = {
    "endpoint_url": "https:// or http://, then a host, as in https://minio.example.org:9000",
    "proxy_url": "https:// or http://, a host and a port, without a user and a path",
    "region": "letters, digits and '-', as in us-east-2",
}
_USER_AND_PASSWORD: Final = re.compile("//.*@")
# In these blocks, wrong indentation or a mistyped key can put a secret under any other key.
_SENSITIVE_KEYS: Final = frozenset({"alerts", "clusters", "drill", "secrets", "storage", "tls"})
_HARMLESS_TEXT: Final = re.compile(r"[a-z0-9._:/\[\]-]{0,48}|[A-Za-z -]{1,16}")


def explain_errors(
    error: ValidationError, document: ParsedDocument, root: type[BaseModel]
) -> Iterator[tuple[TextPosition, Path, str]]:
    """Yield the position, key path and message of each validation error in `error`."""
    for details in error.errors(include_url=False):
        path = _to_document_path(details["loc"], document)
        if details["type"] == "extra_forbidden":
            place = document.keys.get(path, document.locate(path))
            is_key = is_plain_word(str(path[-1]))  # Otherwise it may be part of a secret.
            yield place, path if is_key else path[:-1], _describe_unknown_key(details, root)
        else:
            message = _describe_error(details, path, document.number_spellings.get(path))
            yield document.locate(path), path, message


def find_mistyped_strings(
    error: ValidationError, document: ParsedDocument
) -> Iterator[tuple[Path, str]]:
    """Yield the path and text of each string found where an integer or boolean is required."""
    for details in error.errors(include_url=False):
        if details["type"] in ("int_type", "bool_type") and isinstance(details["input"], str):
            yield _to_document_path(details["loc"], document), details["input"]


def list_allowed_keys(block: type[BaseModel]) -> list[str]:
    """Return the keys that a configuration block accepts."""
    return [field.alias or name for name, field in block.model_fields.items()]


def _to_document_path(loc: Path, document: ParsedDocument) -> Path:
    """Convert a pydantic error location to the key path as written in the document.

    The two differ when a single destination is written without a list around it.
    """
    path: Path = ()
    for part in loc:
        if part == "[key]":
            continue  # Pydantic adds this part when the key itself is invalid.
        if (*path, part) in document.places or isinstance(part, str):
            path = (*path, part)
    return path


def _describe_unknown_key(details: ErrorDetails, root: type[BaseModel]) -> str:
    *path, key = details["loc"]
    block = _find_block_class(root, tuple(path))
    allowed = list_allowed_keys(block) if block else []
    nested_keys = [] if path else _find_nested_keys(key, root)
    suggestion = (
        f"; did you mean {' or '.join(nested_keys)}?" if nested_keys else did_you_mean(key, allowed)
    )
    return f"unknown key{suggestion}; allowed: {', '.join(allowed)}"


def _find_nested_keys(key: str | int, root: type[BaseModel]) -> list[str]:
    """Return `block.key` for each top-level block that accepts `key`, as suggestions."""
    blocks = {name: field.annotation for name, field in root.model_fields.items()}
    return [
        f"{name}.{key}"
        for name, block in blocks.items()
        if isinstance(block, type) and key in list_allowed_keys(block)
    ]


def _describe_error(details: ErrorDetails, path: Path, spelling: str | None) -> str:
    kind, value, context = details["type"], details["input"], details.get("ctx", {})
    if kind == "value_error" and isinstance(value, str) and _may_be_secret(kind, path, value):
        return str(context["error"]).replace(repr(value), "the value")
    if SECRET_KEYS.intersection(path[-1:]):
        value = _SECRET_VALUE
    elif _may_be_secret(kind, path, value):
        value = spelling = HIDDEN
    if kind == "missing":
        return "is missing"
    if kind == "value_error":
        return str(context["error"])
    if kind in _TYPE_NAMES:
        description = (
            _describe_value(value) if spelling is None or value is _SECRET_VALUE else spelling
        )
        return f"is {description}; allowed: {_TYPE_NAMES[kind]}{_suggest_quoting(kind, value)}"
    if kind == "literal_error":
        return f"is {_describe_value(value)}; allowed: {context['expected']}"
    if kind == "string_pattern_mismatch":
        return f"is {_describe_value(value)}; allowed: {_PATTERN_DESCRIPTIONS[str(path[-1])]}"
    if kind == "greater_than_equal":
        return f"is {_describe_value(value)}; allowed: {context['ge']} or more"
    if kind == "less_than_equal":
        return f"is {_describe_value(value)}; allowed: {context['le']} or less"
    return f"is {_describe_value(value)}: {details['msg'].lower()}"


def _may_be_secret(kind: str, path: Path, value: object) -> bool:
    """Return whether a rejected value may be a secret written in the wrong place."""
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


def _suggest_quoting(kind: str, value: object) -> str:
    if kind == "string_type" and isinstance(value, bool | int | float):
        return ": quote this"
    if kind in ("int_type", "bool_type") and isinstance(value, str):
        return ", without quotes"
    return ""


def _describe_value(value: object) -> str:
    if isinstance(value, dict):
        return "a mapping"
    if isinstance(value, list):
        return "a list"
    if value is HIDDEN:
        return HIDDEN
    if value is _SECRET_VALUE:
        return "a secret of another type"
    text = "empty" if value is None else _USER_AND_PASSWORD.sub("//(hidden)@", repr(value))
    return text if len(text) <= 60 else text[:57] + "..."


def _find_block_class(block: Any, path: Path) -> type[BaseModel] | None:
    """Return the schema class of the mapping at `path`, or None if there is none."""
    for part in path:
        if block is None:
            return None
        if isinstance(part, int):
            continue  # A list item uses the class in the list's type annotation.
        field = _find_field(block, part)
        block = _find_model_in_annotation(field.annotation) if field is not None else block
    return block if isinstance(block, type) else None


def _find_field(block: type[BaseModel], key: str) -> Any:
    return next((f for n, f in block.model_fields.items() if (f.alias or n) == key), None)


def _find_model_in_annotation(annotation: Any) -> type[BaseModel] | None:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return annotation
    return next(
        (model for a in get_args(annotation) if (model := _find_model_in_annotation(a))), None
    )
