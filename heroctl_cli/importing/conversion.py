"""The result of converting a file, and the checks that the converters share."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

from heroctl_core.base.formatting import describe_type
from heroctl_core.base.text import from_base64


class MalformedInput(ValueError):
    """The file is not valid in its format. The message never quotes a value."""


@dataclass(slots=True)
class Conversion:
    """The documents made from a file, and everything that the user must know about them.

    Attributes:
        prefix: The prefix of the names of secrets and settings.
        documents: The documents, in the order of the file.
        omitted: What was not carried over, each entry with its name and the reason.
        warnings: What was carried over but may behave differently.
        is_partial: Whether a value or a service is among the omitted entries.
        summary: What was carried over, if the documents do not show that.
    """

    prefix: str
    documents: list[dict[str, Any]] = field(default_factory=list, repr=False)
    omitted: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    is_partial: bool = False
    summary: str = ""

    def add_secret(self, name: str, data: bytes, **metadata: str) -> str:
        """Add a secret under the prefix, and return its full name."""
        document: dict[str, Any] = {"kind": "secret", "name": self.prefix + name}
        try:
            document["value"] = data.decode()
        except UnicodeDecodeError:
            document["value_base64"] = b64encode(data).decode()
        self.documents.append(document | ({"metadata": metadata} if metadata else {}))
        return self.prefix + name

    def add_setting(self, name: str, data: bytes) -> None:
        """Add a text setting under the prefix, or list it as omitted if it is binary."""
        try:
            value = data.decode()
        except UnicodeDecodeError:
            self.omit(name, "a setting cannot hold binary data")
        else:
            self.documents.append({"kind": "setting", "name": self.prefix + name, "value": value})

    def omit(self, subject: str, reason: str, *, is_harmless: bool = False) -> None:
        """Record that something is not carried over. It is harmless if no value in use is lost."""
        self.omitted.append(f"{subject}: {reason}")
        self.is_partial |= not is_harmless

    def omit_other_keys(
        self, subject: str, mapping: Mapping[str, Any], used: Collection[str]
    ) -> None:
        """List the keys of `mapping` that the converter does not use."""
        if others := [key for key in mapping if key not in used]:
            self.omit(f"fields of {subject}", ", ".join(others), is_harmless=True)


def require_mapping(value: object, subject: str) -> dict[str, Any]:
    """Return `value` if it is a mapping, or an empty mapping if it is null."""
    if value is not None and not isinstance(value, dict):
        raise MalformedInput(f"{subject} is {describe_type(value)}, not a map")
    return value or {}


def require_list(value: object, subject: str) -> list[Any]:
    """Return `value` if it is a list, or an empty list if it is null."""
    if value is not None and not isinstance(value, list):
        raise MalformedInput(f"{subject} is {describe_type(value)}, not a list")
    return value or []


def require_text(value: object, subject: str) -> str:
    """Return `value` if it is text, or empty text if it is null."""
    if value is not None and not isinstance(value, str):
        raise MalformedInput(f"{subject} is {describe_type(value)}, not text")
    return value or ""


def decode_base64(value: object, subject: str) -> bytes:
    """Decode a base64 value, in which null stands for no bytes."""
    text = require_text(value, subject)
    try:
        return from_base64(text)
    except ValueError:
        raise MalformedInput(f"{subject} is not valid base64") from None
