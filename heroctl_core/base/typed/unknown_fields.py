"""Find the stored fields that a value's classes do not know, and carry them over when it changes.

During a rolling deploy, or after a rollback, old code changes rows to which newer code has added
fields. Those fields would be erased if only the loaded object were stored.

Three forms of one value are compared: the `value` with its Python objects, the `stored` plain data
that it was loaded from, and its `dumped` plain data, which has only what the classes know.

An object that `apply` returns gets its unknown fields by these rules, also with `extra="forbid"`:

- An object that was read keeps its own, wherever it is moved. If it leaves one row before another
  is read, it may count as new there.
- A copy or a new object gets those of the object of the same class under that key or field name.
- In a list, tuple or set, it gets those of the equal item that it replaces, if the number of equal
  items stays the same. Items of a set that differ only in unknown fields appear as one.
- If a call drops an object with unknown fields and writes a new one of its class, that may be a
  changed copy. `find_lost_field` reports it, so that the call can be refused.
- A field is dropped if it would change the value that is read back, as when a validator migrates
  it.

With `extra="allow"`, and in a dict without a class, no field is unknown. A field that is removed
from a class stays in the rows. It survives `upgrade` only in an object of the same class, with the
same `serialize`.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Set
from contextlib import suppress
from copy import deepcopy
from dataclasses import field, fields, is_dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple, get_args, get_type_hints

from ..deferred import dataclass
from .set_order import sort_set

# What a converter, a validator or a codec raises for a value that it cannot handle.
CONVERSION_ERRORS: Final = (TypeError, ValueError, LookupError, AttributeError)
_CACHED_CLASSES: Final = 1024
_SEQUENCES: Final = (list, tuple, deque)
_SETS: Final = (set, frozenset)
_SCALARS: Final = (str, bytes, int, float, type(None))


class FieldName(NamedTuple):
    """A stored field, and the class of the objects that it belongs to."""

    owner: type
    name: str


@dataclass(frozen=True, slots=True)
class _Layout:
    """The fields that a class declares.

    Attributes:
        attributes: The attribute for each name under which a field may be stored or read.
        typed_dict_attributes: The attributes whose annotation has a TypedDict.
    """

    attributes: dict[str, str]
    typed_dict_attributes: frozenset[str]


@dataclass(slots=True)
class LoadedObject:
    """An object, dict or list as it was loaded, before any code could change it.

    Attributes:
        value: The object. This reference keeps its `id` from being reused.
        stored: The dict that it was loaded from.
        unknown: The items of `stored` that its class does not declare.
        children: The objects, dicts and lists that it held, by field name or Python key.
        items: For a list, its objects, dicts and lists, by the `repr` of their known fields.
        twins: For a set, the stored items that loading has merged into an equal one, likewise.
    """

    value: Any
    stored: dict[str, Any] = field(default_factory=dict)
    unknown: dict[str, Any] = field(default_factory=dict)
    children: dict[Any, LoadedObject] = field(default_factory=dict)
    items: dict[str, list[LoadedObject]] = field(default_factory=dict)
    twins: dict[str, list[Any]] = field(default_factory=dict)


class _Source(NamedTuple):
    """The plain data of a value, and its objects that have unknown fields."""

    stored: Any
    objects: list[LoadedObject]


class UnknownFields:
    """The unknown fields of the values that one piece of code has loaded.

    An object gets back the fields that it was loaded with, wherever it has moved. Any other object,
    such as a copy, gets those of the object that had its class and its field name or key. In a
    list, it gets those of an equal item, so that a deep copy keeps them. Positions are never
    matched, because an insertion would give the fields to another item.
    """

    def __init__(self) -> None:
        self.names: dict[FieldName, list[LoadedObject]] = {}  # The objects that have each field.
        self._by_key: dict[str, LoadedObject | None] = {}
        self._by_id: dict[int, LoadedObject] = {}
        self._copies: dict[int, LoadedObject] = {}  # What each restored copy has replaced.
        self._complete_values: list[Any] = []  # They are searched only once a field is unknown.
        self._incomplete: list[LoadedObject] = []  # Those of the value that is being recorded.
        self._sources: dict[str, _Source] = {}
        self._kept: set[int] = set()  # The loaded objects that a restored value continues.
        self._new_classes: set[type] = set()  # The classes of restored objects without an origin.

    def record(self, key: str, value: Any, stored: Any, dumped: Any) -> None:
        """Remember the unknown fields of a value that was just loaded from `stored`."""
        if is_equal(stored, dumped):
            self._complete_values.append(value)
        else:
            self._incomplete = []
            self._by_key[key] = self._record_part(value, stored, dumped, has_typed_dict=False)
            self._sources[key] = _Source(stored, self._incomplete)
        # An object that moves here from a complete value must not pass for a copy of another one.
        while self.names and self._complete_values:
            for part in iterate_parts(self._complete_values.pop()):
                self._by_id.setdefault(id(part), LoadedObject(part))

    def restore(
        self, key: str | None, value: Any, dumped: Any, read_back: Callable[[Any], object]
    ) -> Any:
        """Return `dumped` with the unknown fields of `value`, which replaces the value of `key`.

        Without a key, the value replaces nothing, and may hold the copies of earlier values.

        A field is left out if it changes what `read_back` returns for the plain data. Otherwise a
        validator that migrates a former field would undo every change of its successor.
        """
        replaced = None
        if key is None:
            self._by_id |= self._copies
        else:
            replaced = self._by_key.get(key)
        expected = read_back(dumped)

        def is_harmless(plain: Any) -> bool:
            try:
                # If loading is not repeatable, a difference says nothing about the fields.
                return read_back(plain) == expected or read_back(dumped) != expected
            except CONVERSION_ERRORS:
                return False

        restored = self._merge(value, dumped, replaced, self.names.keys())
        if is_harmless(restored):
            return restored
        kept: set[FieldName] = set()
        for name in self.names:
            if is_harmless(self._merge(value, dumped, replaced, kept | {name})):
                kept.add(name)
        return self._merge(value, dumped, replaced, kept)

    def find_lost_field(
        self, keys: Iterable[str], read_back: Callable[[Any], object]
    ) -> FieldName | None:
        """Return a field that the restored values may have lost by copying its object.

        Args:
            keys: The keys whose values have been replaced or deleted.
            read_back: As for `restore`. A former field that a validator migrates is not lost.
        """
        for key in keys:
            stored, objects = self._sources.get(key, _Source(None, []))
            dropped: dict[FieldName, list[LoadedObject]] = defaultdict(list)
            for each in objects:
                if id(each) not in self._kept and type(each.value) in self._new_classes:
                    for name in each.unknown:
                        dropped[FieldName(type(each.value), name)].append(each)
            for field_name, owners in dropped.items():
                if _is_ignored(field_name.name, owners, stored, read_back):
                    return field_name
        return None

    def _record_part(
        self, value: Any, stored: Any, dumped: Any, *, has_typed_dict: bool
    ) -> LoadedObject | None:
        stored = _strip_class_name(value, stored)
        dumped = _strip_class_name(value, dumped)
        value = unwrap_root_model(value)
        items = _order_if_set(value)
        if isinstance(stored, list) and _is_dump_of_sequence(items, dumped):
            loaded = self._record_list(items, stored, dumped, has_typed_dict=has_typed_dict)
            if isinstance(value, _SETS) and len(stored) > len(dumped):
                loaded.twins = _find_twins(stored, dumped)
            return loaded
        if not (isinstance(stored, dict) and isinstance(dumped, dict)):
            return None
        loaded = self._by_id[id(value)] = LoadedObject(value, stored)
        layout = _get_layout(value)
        # A key missing from an ordinary dict was removed on purpose, for example by a validator.
        if layout is not None or has_typed_dict:
            declared = layout.attributes if layout else {}
            for name, each in stored.items():
                if name not in dumped and name not in declared:
                    loaded.unknown[name] = each
                    self.names.setdefault(FieldName(type(value), name), []).append(loaded)
        if loaded.unknown:
            self._incomplete.append(loaded)
        keys = _map_to_python_keys(value, dumped)
        for name, part in name_parts(value, dumped).items():
            if layout is not None:
                has_typed_dict = layout.attributes.get(name) in layout.typed_dict_attributes
            child = self._record_part(
                part, stored.get(name), dumped[name], has_typed_dict=has_typed_dict
            )
            if child is not None:
                loaded.children[keys.get(name, name)] = child
        return loaded

    def _record_list(
        self, value: Any, stored: list[Any], dumped: list[Any], *, has_typed_dict: bool
    ) -> LoadedObject:
        loaded = LoadedObject(value)
        for item, source, known in zip(value, _align_items(stored, dumped), dumped, strict=True):
            child = self._record_part(item, source, known, has_typed_dict=has_typed_dict)
            if child is not None:
                loaded.items.setdefault(repr(known), []).append(child)
        return loaded

    def _merge(
        self, value: Any, dumped: Any, replaced: LoadedObject | None, names: Set[FieldName]
    ) -> Any:
        """Return a copy of `dumped` with those unknown fields of `value` that are in `names`."""
        content = _strip_class_name(value, dumped)
        value = _order_if_set(unwrap_root_model(value))
        merged: Any
        if _is_dump_of_sequence(value, content):
            originals = self._match_copied_items(value, content, replaced)
            merged = [
                self._merge(item, content[index], originals.get(index), names)
                for index, item in enumerate(value)
            ]
            if replaced is not None and replaced.twins:
                merged += [twin for item in content for twin in replaced.twins.get(repr(item), ())]
        elif isinstance(content, dict):
            loaded = self._find_origin(value, replaced)
            self._kept.add(id(loaded))
            merged = dict(content)
            keys = _map_to_python_keys(value, content)
            for name, part in name_parts(value, content).items():
                child = loaded.children.get(keys.get(name, name))
                merged[name] = self._merge(part, content[name], child, names)
            for name, each in loaded.unknown.items():
                if FieldName(type(value), name) in names:
                    merged.setdefault(name, each)
        else:
            return dumped
        return merged if content is dumped else [dumped[0], merged]

    def _match_copied_items(
        self, value: Any, dumped: list[Any], replaced: LoadedObject | None
    ) -> dict[int, LoadedObject]:
        """Return the loaded item that each copy in a list equals, by the index of the copy."""
        if replaced is None or not replaced.items:
            return {}
        present = set(map(id, value))
        copies: dict[str, list[int]] = defaultdict(list)
        for index, item in enumerate(value):
            if id(item) not in self._by_id:
                copies[repr(dumped[index])].append(index)
        originals: dict[int, LoadedObject] = {}
        for text, indexes in copies.items():
            equal = [each for each in replaced.items.get(text, ()) if id(each.value) not in present]
            if len(equal) == len(indexes):  # Otherwise it is not clear which item was copied.
                originals.update(zip(indexes, equal, strict=True))
        return originals

    def _find_origin(self, value: Any, replaced: LoadedObject | None) -> LoadedObject:
        """Return the loaded object that `value` is or replaces, or else one without fields."""
        if id(value) in self._by_id:
            return self._by_id[id(value)]
        if replaced is not None and type(replaced.value) is type(value):
            self._copies[id(value)] = replaced
            return replaced
        self._new_classes.add(type(value))
        return LoadedObject(value)


def has_named_fields(annotation: Any) -> bool:
    """Check whether values of a type can hold a dataclass or a pydantic model."""
    kind = getattr(annotation, "__origin__", annotation)
    if isinstance(kind, type) and _is_record_class(kind):
        return True
    return any(map(has_named_fields, get_args(annotation)))


def iterate_parts(value: Any) -> Iterator[Any]:
    """Yield every dataclass, pydantic model and dict in a value, including the value itself."""
    pending = [value]
    seen = set()  # A field that is not stored may refer back to its owner.
    while pending:
        part = pending.pop()
        if id(part) in seen:
            continue
        seen.add(id(part))
        if (layout := _get_layout(part)) is not None:
            yield part
            pending += [getattr(part, name, None) for name in layout.attributes.values()]
        elif isinstance(part, dict):
            yield part
            pending += part.values()
        elif isinstance(part, _SEQUENCES + _SETS):
            pending += part


def sort_dumped_sets(value: Any, dumped: Any) -> Any:
    """Return what pydantic has dumped for `value`, with the same order of sets in every process."""
    value = unwrap_root_model(value)
    if isinstance(dumped, dict):
        parts = name_parts(value, dumped)
        return dumped | {name: sort_dumped_sets(parts[name], dumped[name]) for name in parts}
    is_set = isinstance(value, _SETS)
    if not _is_dump_of_sequence(list(value) if is_set else value, dumped):
        return dumped
    items = list(map(sort_dumped_sets, value, dumped))
    return sorted(items, key=ascii) if is_set else items


def _is_ignored(
    name: str, owners: list[LoadedObject], stored: Any, read_back: Callable[[Any], object]
) -> bool:
    """Check whether `stored` loads as the same value, whatever its `owners` have under `name`."""
    copies: dict[int, Any] = {}
    changed = deepcopy(stored, copies)
    for each in owners:
        copies[id(each.stored)][name] = "another value"
    try:
        expected = read_back(stored)
        # If loading is not repeatable, a difference says nothing about the field.
        return read_back(changed) == expected or read_back(stored) != expected
    except CONVERSION_ERRORS:
        return False


def _map_to_python_keys(value: Any, dumped: dict[str, Any]) -> dict[str, Any]:
    """Return the keys that are not text by their stored form, which may depend on their order."""
    if not isinstance(value, dict) or len(value) != len(dumped):
        return {}
    return {name: key for name, key in zip(dumped, value, strict=True) if not isinstance(key, str)}


def _order_if_set(value: Any) -> Any:
    """Return a set as a list in the order of its dump, and any other value as it is."""
    return sort_set(value) if isinstance(value, _SETS) else value


def _find_twins(stored: list[Any], dumped: list[Any]) -> dict[str, list[Any]]:
    """Return the stored items of a set that differ from a loaded one only in unknown fields.

    They are equal to the code that has loaded them, so the set holds only the first.
    """
    sources = set(map(id, _align_items(stored, dumped)))
    names = _list_shared_scalar_fields([*stored, *dumped])
    candidates: dict[object, list[Any]] = defaultdict(list)
    for item in dumped:
        candidates[_summarize(item, names)].append(item)
    twins: dict[str, list[Any]] = {}
    for item in stored:
        if id(item) not in sources:
            for known in candidates[_summarize(item, names)]:
                if _has_same_values(item, known):
                    twins.setdefault(repr(known), []).append(item)
                    break
    return twins


def _is_record_class(kind: type) -> bool:
    return is_dataclass(kind) or hasattr(kind, "model_validate")


def _get_layout(value: object) -> _Layout | None:
    """Return the fields of a dataclass or pydantic model, or None for any other value."""
    kind: Any = type(value)
    return _build_layout(kind)


@lru_cache(maxsize=_CACHED_CLASSES)
def _build_layout(kind: Any) -> _Layout | None:
    if not _is_record_class(kind):
        return None
    model_fields = getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})
    hints = {name: each.annotation for name, each in model_fields.items()}
    if is_dataclass(kind) and not hints:
        hints = {each.name: each.type for each in fields(kind)}
        with suppress(NameError):  # Pydantic can resolve names that are local to a function.
            hints = {name: hint for name, hint in get_type_hints(kind).items() if name in hints}
    attributes = {name: name for name in hints}
    for name, each in model_fields.items():
        for alias in getattr(each.validation_alias, "choices", [each.validation_alias]):
            if isinstance(alias, str):
                attributes.setdefault(alias, name)
        attributes[each.serialization_alias or name] = name
    return _Layout(attributes, frozenset(name for name in hints if _has_typed_dict(hints[name])))


def _has_typed_dict(annotation: Any) -> bool:
    is_typed_dict = hasattr(annotation, "__required_keys__")
    return is_typed_dict or any(map(_has_typed_dict, get_args(annotation)))


def name_parts(value: Any, dumped: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of an object, or the values of a dict, by their keys in `dumped`."""
    if (layout := _get_layout(value)) is not None:
        names = [name for name in dumped if name in layout.attributes]
        return {name: getattr(value, layout.attributes[name], None) for name in names}
    if not isinstance(value, dict) or len(value) != len(dumped):
        return {}
    if value.keys() == dumped.keys():
        return value
    return dict(zip(dumped, value.values(), strict=True))  # Pydantic turns other keys into text.


def unwrap_root_model(value: Any) -> Any:
    """Return what a RootModel holds, and any other value as it is."""
    while getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    return value


def _strip_class_name(value: Any, plain: Any) -> Any:
    """Return `plain` without the class name that a union stores before the value."""
    name = type(value).__name__
    if type(plain) is not list or len(plain) != 2 or not is_equal(plain[0], name):
        return plain
    is_first_item = isinstance(value, _SEQUENCES) and value and is_equal(value[0], name)
    return plain if is_first_item else plain[1]


def _is_dump_of_sequence(value: Any, dumped: Any) -> bool:
    return isinstance(value, _SEQUENCES) and type(dumped) is list and len(value) == len(dumped)


def _align_items(stored: list[Any], dumped: list[Any]) -> list[Any]:
    """Return the stored item that each dumped item was loaded from, or None if that is not clear.

    A validator or `__post_init__` may have sorted or filtered the list.
    """
    # Comparing every pair of items would take seconds for a long list.
    names = _list_shared_scalar_fields([*stored, *dumped])
    candidates: dict[object, deque[int]] = defaultdict(deque)
    for index, item in enumerate(stored):
        candidates[_summarize(item, names)].append(index)
    unused = dict(enumerate(stored))
    sources: dict[int, Any] = {}
    for index, item in enumerate(dumped):
        similar = candidates[_summarize(item, names)]
        source = next((at for at in similar if _has_same_values(stored[at], item)), None)
        if source is not None:
            similar.remove(source)
            sources[index] = unused.pop(source)
    if len(stored) == len(dumped):
        sources = unused | sources  # Loading has changed these items, but not moved them.
    return [sources.get(index) for index in range(len(dumped))]


def _list_shared_scalar_fields(items: list[Any]) -> list[str]:
    """Return the names under which every dict among `items` has a scalar."""
    names = [
        {name for name, value in item.items() if isinstance(value, _SCALARS)}
        for item in items
        if isinstance(item, dict)
    ]
    return list(set.intersection(*names)) if names else []


def _summarize(item: Any, names: list[str]) -> object:
    """Return a hashable value that is equal for all items that have the same values."""
    if isinstance(item, dict):
        return tuple(item[name] for name in names)
    return item if isinstance(item, _SCALARS) else None


def _has_same_values(stored: Any, dumped: Any) -> bool:
    """Check whether two plain values agree in all the fields that both have."""
    if isinstance(stored, dict) and isinstance(dumped, dict):
        names = stored.keys() & dumped.keys()
        return all(_has_same_values(stored[name], dumped[name]) for name in names)
    if isinstance(stored, list) and isinstance(dumped, list):
        return len(stored) == len(dumped) and all(map(_has_same_values, stored, dumped))
    return is_equal(stored, dumped)


def is_equal(first: Any, second: Any) -> bool:
    """Check whether two values are equal, even if their comparison has no truth value."""
    try:
        return bool(first == second)
    except (TypeError, ValueError):  # A custom codec may return arrays, which have no truth value.
        return False
