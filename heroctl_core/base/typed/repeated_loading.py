"""Refuse a value that would change each time it is loaded.

Validators and `__post_init__` run at every load. One that hashes a password or converts a unit
would do so again with its own output. One that normalizes, such as `str.lower`, is harmless.
"""

from __future__ import annotations

from dataclasses import is_dataclass
from typing import Any, get_args, get_origin, get_type_hints

from .model_schema import inspect_model
from .plain_values import Converter
from .unknown_fields import is_equal


def runs_code_on_load(annotation: Any, seen: frozenset[type] = frozenset()) -> bool:
    """Check whether loading a value of this type can run a validator or a `__post_init__`."""
    kind = get_origin(annotation) or annotation
    parts = [*get_args(annotation)]
    if isinstance(kind, type) and kind not in seen:
        seen |= {kind}
        if hasattr(kind, "__pydantic_core_schema__"):
            schema = inspect_model(kind)
            return schema.has_functions or any(map(_has_post_init, schema.classes))
        if _has_post_init(kind):
            return True
        if is_dataclass(kind):
            parts += get_type_hints(kind).values()
    return any(runs_code_on_load(part, seen) for part in parts)


def check_loading_settles(converter: Converter, value: object, loaded: object) -> None:
    """Raise ValueError if loading has changed `value` into `loaded`, and would change that too."""
    if is_equal(loaded, value):
        return
    plain = converter.dump(loaded)
    description = repr(plain)  # Loading may change `plain`, and a class need not define `==`.
    again = converter.load(plain)
    if not is_equal(again, loaded) and repr(converter.dump(again)) != description:
        raise ValueError(
            f"a validator or __post_init__ changes this {type(value).__name__} each time it is "
            "loaded; convert the input before you build the value"
        )


def _has_post_init(kind: type) -> bool:
    return hasattr(kind, "__post_init__") or bool(getattr(kind, "__pydantic_post_init__", None))
