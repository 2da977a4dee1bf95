"""Load a pydantic model from the plain data that it has dumped.

Unknown fields are skipped or refused, whatever the model's `extra` says. A model with
`extra="allow"` holds every field, so none is unknown to it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any, Final, NamedTuple

from ..quoting import quote
from .model_schema import ModelSchema, inspect_model
from .unknown_fields import CONVERSION_ERRORS, LoadedObject, UnknownFields, is_equal
from .unset_fields import (
    extract_unset_keys,
    list_unset_fields,
    mark_fields_unset,
    omit_unset_fields,
)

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
    return UnknownName(f"unknown field {quote(name)} in {kind.__name__}")


def dump_model(value: Any) -> Any:
    """Return the plain data of a model."""
    return value.model_dump(mode="json", by_alias=True)


def check_aliases_are_read(model: Any, plain: Any, field: str) -> None:
    """Raise ValueError if dumped data loses a value, because loading ignores the key of `field`."""
    with suppress(*CONVERSION_ERRORS):  # A validator may read that key.
        if dump_model(load_model(model, deepcopy(plain))) == plain:
            return
    raise ValueError(
        f"{field} cannot be read back, because it is written and read under different names; "
        "give it one `alias`, or accept both names with AliasChoices"
    )


def keep_fields_unset(schema: ModelSchema, value: Any, dumped: Any) -> Any:
    """Return the plain data of a command from its dump, which is changed in place."""
    omit_unset_fields(schema, value, dumped)
    if not schema.has_functions:
        return dumped
    # A validator may notice an omission, and a serializer may have moved the objects.
    complete = dump_model(value)
    with suppress(*CONVERSION_ERRORS):
        plain, _ = extract_unset_keys(schema, deepcopy(dumped))
        loaded = load_model(type(value), plain)
        if loaded == value or dump_model(loaded) == complete:  # Equal sets may be dumped unequally.
            return dumped
    list_unset_fields(complete, value.model_dump(mode="json", by_alias=True, exclude_unset=True))
    return complete


def load_model(model: Any, plain: Any) -> Any:
    """Load a model, and treat unknown fields as its `extra` says."""
    if not inspect_model(model).is_strict:
        return model.model_validate(plain)
    try:
        text = json.dumps(plain)
    except TypeError:  # Pydantic has not dumped this data, which may hold bytes.
        return model.model_validate(plain)
    try:
        return model.model_validate_json(text)  # Only in JSON may a strict time be text.
    except ValueError:
        # Behind a validator that runs first, the data no longer counts as JSON. The model stays
        # strict, because only data that it would dump itself is accepted.
        with suppress(ValueError):
            value = model.model_validate(json.loads(text), strict=False)
            if _has_same_types_and_values(plain, dump_model(value)):
                return value
        raise


def load_skipping_unknown(model: Any, plain: Any) -> Any:
    """Load a stored model, and remove from `plain` the fields that `extra="forbid"` rejects.

    Raises:
        ValueError: The data is invalid, or lacks a field whose default differs at each read.
    """
    schema = inspect_model(model)
    try:
        value = load_model(model, plain) if schema.is_strict else model.model_validate(plain)
    except ValueError as error:
        if not (extra_fields := _find_forbidden_fields(model, plain, error)):
            raise
        for owner, name in extra_fields:
            owner.pop(name, None)
        value = load_model(model, plain)
    if schema.has_generated:
        _check_defaults_are_repeatable(schema, value, plain)
    return value


def load_refusing_unknown(model: Any, plain: Any) -> Any:
    """Load a model of a command, or raise UnknownName if that would ignore a field."""
    schema = inspect_model(model)
    plain, unset = extract_unset_keys(schema, plain)
    try:
        value = load_model(model, plain)
    except ValueError as error:
        if extra_fields := _find_forbidden_fields(model, plain, error):
            raise build_unknown_field_error(model, extra_fields[0].name) from error
        raise
    if not _is_part_of(plain, dumped := dump_model(value)):
        unknown = UnknownFields()
        unknown.record("", value, plain, dumped)
        for (owner, name), objects in unknown.names.items():
            if not _is_field_read(model, plain, name, objects):
                raise build_unknown_field_error(owner, name)
    if unset:
        mark_fields_unset(schema, value, plain, unset)
    return value


def _check_defaults_are_repeatable(schema: ModelSchema, value: Any, plain: Any) -> None:
    for each, stored, fields in schema.list_objects(value, plain):
        assigned = getattr(each, "__pydantic_fields_set__", None)
        for attribute, keys, factory, is_derived in fields.generated:
            if assigned is not None:
                is_missing = attribute not in assigned
            else:
                is_missing = stored is not None and keys.isdisjoint(stored)
            if is_missing:
                factory.check_is_repeatable(*[dict(vars(each))] if is_derived else [])


def _is_part_of(plain: Any, dumped: Any) -> bool:
    """Check whether `plain` equals `dumped`, except for the keys that it omits at any depth."""
    if type(plain) is dict and type(dumped) is dict:
        try:
            if plain.items() <= dumped.items():
                return True
        except (TypeError, ValueError):  # A custom codec may return arrays.
            return False
        is_known = plain.keys() <= dumped.keys()
        return is_known and all(map(_is_part_of, plain.values(), map(dumped.get, plain)))
    if type(plain) is list and type(dumped) is list:
        return len(plain) == len(dumped) and all(map(_is_part_of, plain, dumped))
    return is_equal(plain, dumped)


def _has_same_types_and_values(plain: Any, dumped: Any) -> bool:
    """Check whether loading has converted nothing in the fields that both values have."""
    if type(plain) is dict and type(dumped) is dict:
        keys = plain.keys() & dumped.keys()
        return all(_has_same_types_and_values(plain[key], dumped[key]) for key in keys)
    if type(plain) is list and type(dumped) is list:
        if len(plain) == len(dumped) and all(map(_has_same_types_and_values, plain, dumped)):
            return True
        return sorted(map(repr, plain)) == sorted(map(repr, dumped))  # A set has no order.
    return type(plain) is type(dumped) and plain == dumped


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
    value = load_model(model, plain)
    if not hasattr(value, "model_fields_set"):
        return repr(dump_model(value))
    return repr(value.model_dump(mode="json", exclude_unset=True))


def _find_forbidden_fields(model: Any, plain: Any, error: Any) -> list[_ExtraField] | None:
    """Return the fields that caused a validation error, or None if it also has another cause."""
    if inspect_model(model).is_strict:  # Strictness is checked once the fields are removed.
        try:
            model.model_validate(deepcopy(plain), strict=False)
        except ValueError as lax_error:
            error = lax_error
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
