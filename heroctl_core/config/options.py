"""The `option` declaration of a configuration key, and the keys that a block declares."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import MISSING, Field, field, fields, is_dataclass
from functools import cache
from types import NoneType
from typing import Any, Final, get_args, get_origin, get_type_hints

from ..base.deferred import dataclass

REQUIRED: Final = MISSING


@dataclass(frozen=True, slots=True)
class Option:
    """The documentation and validation rules of one configuration key.

    In a list or mapping, `bounds`, `choices`, `pattern` and `check` apply to each item.

    Attributes:
        doc: What the key does, with its unit, in complete sentences.
        example: A YAML value, for a key whose default does not show what to write.
        computed: The default in words, if it is computed at run time.
        name: The key in server.yaml, if it differs from the attribute.
        reloads: Whether a running server applies a change. None means the same as the enclosing
            block, and a top-level block needs a restart. Lists and mappings reload as a whole.
        bounds: The lowest and highest value of a number, or length of a string.
        choices: The allowed strings.
        pattern: A regular expression that a string must match, and its description.
        check: A function that returns the string to use, or raises ValueError.
        max_items: The maximum length of a list.
        accepts_single: Whether one item may be written without a list around it.
        accepts_list: Whether a mapping may be written as a list of its items. load.py names them.
    """

    doc: str
    example: str = ""
    computed: str = ""
    name: str = ""
    reloads: bool | None = None
    bounds: tuple[int, int] | None = None
    choices: tuple[str, ...] = ()
    pattern: tuple[str, str] | None = None
    check: Callable[[str], str] | None = None
    max_items: int | None = None
    accepts_single: bool = False
    accepts_list: bool = False

    @property
    def description(self) -> str:
        """The documentation, followed by the computed default if there is one."""
        return f"{self.doc} Default: {self.computed}." if self.computed else self.doc


def option(default: object, doc: str, *, is_hidden: bool = False, **details: Any) -> Any:
    """Declare a dataclass field as a key of server.yaml.

    Args:
        default: A value, a class to call for each instance, or REQUIRED.
        doc: What the key does.
        is_hidden: Whether the block's repr omits the value, because it may contain a password.
        **details: The other attributes of `Option`.
    """
    metadata = {"option": Option(doc, **details)}
    if isinstance(default, type):
        return field(default_factory=default, metadata=metadata)
    return field(default=default, repr=not is_hidden, metadata=metadata)


@dataclass(frozen=True, slots=True)
class Key:
    """A declared key, with its annotation resolved.

    Attributes:
        name: The key in server.yaml.
        attribute: The name of the dataclass field.
        type: The type of the value or of its items: bool, int, str, Path, Secret or a block.
        container: `tuple` for a list, `Mapping` for items with user-chosen names, otherwise None.
        default: The first argument of `option`. If it is None, the file may also say `null`.
        option: The rest of the declaration.
    """

    name: str
    attribute: str
    type: Any
    container: type | None
    default: object
    option: Option

    @property
    def is_block(self) -> bool:
        """Whether the value, or each of its items, has keys of its own."""
        return is_dataclass(self.type) and "option" in fields(self.type)[0].metadata

    def make_default(self) -> object:
        """Return the value that applies when the file omits this key."""
        return self.default() if isinstance(self.default, type) else self.default


def list_option_fields(block: Any) -> list[Field[Any]]:
    """Return the fields of a block, or of its class, that are keys of server.yaml."""
    return [declared for declared in fields(block) if "option" in declared.metadata]


def get_key_name(declared: Field[Any]) -> str:
    return str(declared.metadata["option"].name or declared.name)


@cache
def list_keys(block: type) -> Mapping[str, Key]:
    """Return the keys of a block by their names in server.yaml, in order of declaration."""
    hints = get_type_hints(block)
    keys = [
        _build_key_from_field(declared, hints[declared.name])
        for declared in list_option_fields(block)
    ]
    return {key.name: key for key in keys}


def _build_key_from_field(declared_field: Field[Any], type_hint: Any) -> Key:
    details: Option = declared_field.metadata["option"]
    container = get_origin(type_hint) if get_origin(type_hint) in (tuple, Mapping) else None
    *_, item_type = (t for t in get_args(type_hint) or [type_hint] if t not in (NoneType, ...))
    default = (
        declared_field.default
        if declared_field.default_factory is MISSING
        else declared_field.default_factory
    )
    if default is REQUIRED and details.computed:
        default = None  # Programs must pass it, but for a file, load.py computes it.
    return Key(
        get_key_name(declared_field), declared_field.name, item_type, container, default, details
    )
