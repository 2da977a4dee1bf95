"""Keep the unset fields of a command's pydantic models unset, as a partial update needs.

An unset field is omitted if loading certainly gives it the same value again. Any other, such as one
from `uuid4`, a list that was changed in place or the tag of a union, must be sent. Its object then
lists it under UNSET_KEY, and the receiver takes it out of `model_fields_set`.
"""

from __future__ import annotations

from dataclasses import MISSING
from typing import Any, Final

from .model_schema import ModelSchema
from .unknown_fields import is_equal

UNSET_KEY: Final = "\0unset"

UnsetKeys = dict[int, list[Any]]  # The keys of the unset fields, by the `id` of their dict.


def omit_unset_fields(schema: ModelSchema, value: Any, dumped: Any) -> None:
    """Remove each unset field from what pydantic has dumped for `value`, or list it as unset."""
    for model, plain, fields in schema.list_objects(value, dumped):
        if plain is None or not fields.optional:
            continue
        assigned = model.__pydantic_fields_set__
        for attribute, key, default in fields.optional:
            if attribute in assigned or key not in plain:
                continue
            if default is not MISSING and is_equal(getattr(model, attribute), default):
                del plain[key]
            else:
                plain.setdefault(UNSET_KEY, []).append(key)


def list_unset_fields(dumped: Any, only_set: Any) -> None:
    """List as unset each field of `dumped` that the dump with `exclude_unset` does not have."""
    if type(dumped) is list and type(only_set) is list:
        for item, counterpart in zip(dumped, only_set, strict=False):
            list_unset_fields(item, counterpart)
    elif type(dumped) is dict and type(only_set) is dict:
        for key in list(dumped):
            if key in only_set:
                list_unset_fields(dumped[key], only_set[key])
            else:
                dumped.setdefault(UNSET_KEY, []).append(key)


def extract_unset_keys(schema: ModelSchema, plain: Any) -> tuple[Any, UnsetKeys]:
    """Return `plain` without its lists of unset fields, and those lists. It is not changed."""
    unset: UnsetKeys = {}
    if schema.is_flat and not (type(plain) is dict and UNSET_KEY in plain):
        return plain, unset
    return _extract(plain, unset), unset


def _extract(plain: Any, unset: UnsetKeys) -> Any:
    if type(plain) is list:
        return [_extract(each, unset) if type(each) in (dict, list) else each for each in plain]
    if type(plain) is not dict:
        return plain
    copy = plain.copy()
    if type(copy.get(UNSET_KEY)) is list:
        unset[id(copy)] = copy.pop(UNSET_KEY)
    for key, each in copy.items():
        if type(each) is dict or type(each) is list:
            copy[key] = _extract(each, unset)
    return copy


def mark_fields_unset(schema: ModelSchema, value: Any, plain: Any, unset: UnsetKeys) -> None:
    """Mark the fields as unset again in a value that was loaded from the extracted `plain`."""
    for model, part, fields in schema.list_objects(value, plain):
        if keys := unset.get(id(part)):
            for attribute, key, _ in fields.optional:
                if key in keys:
                    model.__pydantic_fields_set__.discard(attribute)
