"""Load a pydantic model so that unknown fields are skipped or refused, whatever its `extra` says.

A model with `extra="allow"` holds every field, so none is unknown to it.
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import Any, Final, NamedTuple

from .quoting import quote
from .unknown_fields import CONVERSION_ERRORS, LoadedObject, UnknownFields

_EXTRA_FIELD_ERRORS: Final = ("extra_forbidden", "unexpected_keyword_argument")


class UnknownName(ValueError):
    """Plain data has a field, or a class of a union, that the declared type does not have."""


class _Problem(NamedTuple):
    """One of the errors in pydantic's ValidationError."""

    location: Sequence[Any]
    is_extra_field: bool


class _ExtraField(NamedTuple):
    owner: dict[str, Any]
    name: str


def build_unknown_field_error(kind: type, name: object) -> UnknownName:
    """Return the error for a field that is unknown in a value of the class `kind`."""
    return UnknownName(f"unknown field {quote(name)} in {kind.__name__}")


def dump_model(value: Any) -> Any:
    """Return the plain data of a model."""
    return value.model_dump(mode="json", by_alias=True)


def load_skipping_unknown(model: Any, plain: Any) -> Any:
    """Load a model, and remove from `plain` the fields that `extra="forbid"` rejects."""
    try:
        return model.model_validate(plain)
    except ValueError as error:
        if not (extra_fields := _find_forbidden_fields(plain, error)):
            raise
    for owner, name in extra_fields:
        owner.pop(name, None)
    return model.model_validate(plain)


def load_refusing_unknown(model: Any, plain: Any) -> Any:
    """Load a model, or raise UnknownName if that would ignore a field."""
    try:
        value = model.model_validate(plain)
    except ValueError as error:
        if extra_fields := _find_forbidden_fields(plain, error):
            raise build_unknown_field_error(model, extra_fields[0].name) from error
        raise
    unknown = UnknownFields()
    unknown.record("", value, plain, dump_model(value))
    for (owner, name), objects in unknown.names.items():
        if not _is_field_read(model, plain, name, objects):
            raise build_unknown_field_error(owner, name)
    return value


def _is_field_read(model: Any, plain: Any, name: str, objects: list[LoadedObject]) -> bool:
    """Check whether a field affects the loaded value, as it does if a validator migrates it."""
    copies: dict[int, Any] = {}
    without_field = deepcopy(plain, copies)
    for each in objects:
        copies[id(each.stored)].pop(name, None)
    try:
        return _describe_input(model, without_field) != _describe_input(model, deepcopy(plain))
    except CONVERSION_ERRORS:
        return True


def _describe_input(model: Any, plain: Any) -> str:
    """Return a text with the values that a model takes from `plain`, without its defaults."""
    value = model.model_validate(plain)
    if not hasattr(value, "model_fields_set"):
        return repr(dump_model(value))
    return repr(value.model_dump(mode="json", exclude_unset=True))


def _find_forbidden_fields(plain: Any, error: Any) -> list[_ExtraField] | None:
    """Return the fields that caused a validation error, or None if it also has another cause."""
    details = error.errors() if hasattr(error, "errors") else []
    problems = [_Problem(each["loc"], each["type"] in _EXTRA_FIELD_ERRORS) for each in details]
    return _locate_extra_fields(plain, problems)


def _locate_extra_fields(plain: Any, problems: list[_Problem]) -> list[_ExtraField] | None:
    """Return the fields of `plain` whose removal solves all `problems`, or None.

    A step of a location is a key, an index, or the label of a member of a union. Of a union, the
    member that knows the most fields is chosen.
    """
    by_step: dict[Any, list[_Problem]] = {}
    for location, is_extra_field in problems:
        if not location:
            return None
        by_step.setdefault(location[0], []).append(_Problem(location[1:], is_extra_field))
    by_child = [_locate_in_child(plain, step, inner) for step, inner in by_step.items()]
    if all(by_child):
        return [extra_field for found in by_child for extra_field in found or ()]
    by_member = [_locate_extra_fields(plain, inner) for inner in by_step.values()]
    return min(filter(None, by_member), key=len, default=None)


def _locate_in_child(plain: Any, step: Any, problems: list[_Problem]) -> list[_ExtraField] | None:
    if isinstance(plain, dict) and step in plain:
        if all(each.is_extra_field and not each.location for each in problems):
            return [_ExtraField(plain, step)]
        return _locate_extra_fields(plain[step], problems)
    if isinstance(plain, list) and isinstance(step, int) and step < len(plain):
        return _locate_extra_fields(plain[step], problems)
    return None
