"""Validate caller input and convert it to canonical form. Errors name the offending field."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, Final

from .. import limits
from ..base.codec import NotCanonical, canonicalize, pack, suggest_json_alternative, unpack
from ..base.formatting import describe_type
from ..base.quoting import as_text, quote
from ..base.text import find_character_error
from ..errors import CommandRejected, UsageError
from ..state.names import find_name_error
from ..values.rows import Job, Setting
from ..values.value import V, build_row_value

if TYPE_CHECKING:
    from pathlib import Path

# The types that JSON and YAML have besides strings.
_DOCUMENT_TYPES: Final[tuple[type, ...]] = (bool, int, float, list, dict, NoneType)
# The kinds whose rows can have large documents, and whether each document must be a map.
ENCODED_FIELDS: Final[dict[type, dict[str, bool]]] = {
    Job: {"spec": True, "status": True},
    Setting: {"value": False},
}


def invalid_input(message: str) -> CommandRejected:
    return CommandRejected("invalid", message)


def check_type(name: str, value: object, kind: type | UnionType) -> None:
    """Raise UsageError, naming the argument, if `value` is not of type `kind`."""
    if not isinstance(value, kind):
        raise UsageError(f"{name} is {quote(value)}, not of type {getattr(kind, '__name__', kind)}")


def check_unambiguous(field: str, text: object) -> None:
    """Raise CommandRejected if a name, label, host or pattern has misleading characters.

    Otherwise two rows could appear to have the same name, or a deny rule could match nothing.
    Values that are not strings are left for other checks to reject.
    """
    problem = find_character_error(text) if isinstance(text, str) else None
    if problem is not None:
        raise invalid_input(f"{field} {as_text(text)[:40]!r} {problem}")


def check_deletion_prefix(prefix: str) -> None:
    """Raise UsageError or Invalid unless `prefix` can select the rows of a deletion."""
    check_type("prefix", prefix, str)
    if not prefix:
        raise invalid_input("the prefix is empty, which would delete everything")
    # A prefix may end anywhere in a name, such as after a slash.
    if find_name_error(prefix) and (problem := find_name_error(f"{prefix}x")):
        raise invalid_input(f"no name can start with {quote(prefix)}: it {problem}")


def check_new_name(noun: str, name: object) -> None:
    """Raise CommandRejected if `name` is not allowed for a new row."""
    if isinstance(name, str) and name.isascii() and find_name_error(name) is None:
        return  # This is the common case.
    check_unambiguous(f"{noun} name", name)
    check_name(noun, name)


def check_name(noun: str, name: object) -> str:
    """Return `name` if an existing row could have it; otherwise raise CommandRejected."""
    problem = find_name_error(name)
    if noun == "secret" and not isinstance(name, str):  # Name and value may have been swapped.
        raise invalid_input(f"secret name {problem}")
    if problem is not None or not isinstance(name, str):
        check_unambiguous(f"{noun} name", name)  # Its message names the offending character.
        raise invalid_input(f"{noun} name {as_text(name)[:40]!r} {problem}")
    return name


def encode_json_map(field: str, value: object) -> bytes:
    """Encode a JSON-compatible mapping canonically, enforcing the row size limit."""
    if type(value) is not dict and not isinstance(value, Mapping):  # The Mapping check is slow.
        raise invalid_input(f"{field} is {describe_type(value)}, not a map")
    return encode_json(field, value)


def encode_json(field: str, value: object) -> bytes:
    """Encode a JSON-compatible value canonically, enforcing the row size limit."""
    try:
        data = pack(canonicalize(value, label=field, binary=False))
    except NotCanonical as error:
        raise invalid_input(str(error)) from error
    if len(data) > limits.ROW_BYTES:
        raise CommandRejected(
            "too_large", f"{field} has {len(data)} bytes, the limit is {limits.ROW_BYTES}"
        )
    return data


def build_stored_value(kind: type[V], fields: dict[str, Any]) -> V:
    """Build a job or a setting from the stored `fields` and its name. This changes `fields`."""
    for name, is_map in ENCODED_FIELDS[kind].items():
        if name in fields:
            decode_stored_field(fields, name, is_map=is_map)
    return build_row_value(kind, fields)


def decode_stored_field(fields: dict[str, Any], name: str, *, is_map: bool) -> None:
    """Decode the msgpack bytes in `fields[name]` in place.

    If the bytes are invalid, the field is left empty and `fields["problem"]` says why. That can
    happen because the state machine stores such bytes without validating them.
    """
    try:
        value = unpack(fields[name])
    except ValueError:
        value = None
        fields["problem"] = f"its {name} cannot be decoded and is left out"
    if is_map and type(value) is not dict:
        fields.setdefault(
            "problem", f"its {name} is {describe_type(value)}, not a map, and is left out"
        )
        value = {}
    fields[name] = value


def validate_text_map(field: str, value: Mapping[str, str] | None) -> dict[str, str]:
    """Return `value` as a dict of strings, or raise CommandRejected naming `field`."""
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise invalid_input(f"{field} is {describe_type(value)}, not a map of text to text")
    for key, text in value.items():
        if type(key) is not str:
            raise invalid_input(
                f"{field} has the key {quote(key)}, which is not text: "
                f"{suggest_json_alternative(key)}"
            )
        if not key:
            raise invalid_input(f"{field} has an empty key")
        if type(text) is not str:
            remedy = (
                "quote this" if type(text) in _DOCUMENT_TYPES else suggest_json_alternative(text)
            )
            raise invalid_input(f"{field}.{key} is {describe_type(text)}, not text: {remedy}")
    return dict(value)


def validate_labels(noun: str, given: Mapping[str, str] | None) -> dict[str, str]:
    """Return validated labels for a row that is being written, or raise CommandRejected."""
    if given is None:
        return {}
    labels = validate_text_map(f"labels of {noun}", given)
    for key, text in labels.items():
        check_unambiguous(f"labels of {noun}: key", key)
        check_unambiguous(f"labels of {noun}: {key}", text)
    return labels


def validate_expected_revision(expect: object) -> None:
    """Raise CommandRejected unless `expect` is None or a valid revision number."""
    if expect is not None and (type(expect) is not int or not 0 <= expect < 1 << 63):
        raise invalid_input(f"expect is {quote(expect)}, not a revision")


def validate_confirm_cluster(name: object) -> str:
    """Return the cluster name that confirms a restore, or raise UsageError if it is empty.

    A missing name must be rejected here, because the restore would take it to mean that the user
    has not been asked to confirm yet.
    """
    if not isinstance(name, str) or not name:
        raise UsageError(
            f"confirm_cluster is {name!r}, not the name of a cluster",
            hint="pass the name of the cluster to overwrite, as in cp.config.cluster.name",
        )
    return name


def validate_section_names(without: object) -> tuple[str, ...]:
    """Return the sections to leave out of a restore, or raise UsageError."""
    if isinstance(without, Iterable) and not isinstance(without, str):
        names = tuple(without)
        if all(isinstance(name, str) for name in names):
            return names
    raise UsageError(f"without is {quote(without)}, not a list of section names")


def validate_not_ours(addresses: object) -> tuple[str, ...]:
    """Return the addresses that a restore need not ask, or raise UsageError."""
    if not isinstance(addresses, list | tuple) or not all(isinstance(a, str) for a in addresses):
        raise UsageError("not_ours must be a list of addresses, such as ['10.0.0.1:7101']")
    return tuple(addresses)


def parse_path_argument(name: str, value: object) -> Path:
    """Convert the argument `name` to a path, raising UsageError if it is likely a mistake.

    A leading ~ is the home directory. An empty string would mean the working directory, and ./~
    would create a directory named ~.
    """
    from pathlib import Path  # It would add a tenth to the time that importing the library takes.

    from ..base.user import expand_own_home

    text = expand_own_home(value) if isinstance(value, str | Path) else ""
    if not text or "\0" in text or Path(text).parts[:1] == ("~",):
        raise UsageError(f"{name} is {value!r}, not a path")
    return Path(text)
