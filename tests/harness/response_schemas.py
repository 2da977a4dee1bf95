"""Strict validation of real responses against the OpenAPI document that a node publishes."""

from __future__ import annotations

from typing import Any, Final

import jsonschema_rs

# The content of these fields belongs to the user, or is a stored file that is returned verbatim.
_FREE_FORM: Final = {"spec", "status", "resources", "changes", "receipt"}


class ResponseChecker:
    """Checks responses, and remembers the operations that have not been checked yet."""

    def __init__(self, document: dict[str, Any]) -> None:
        self._document = _forbid_undeclared_fields(document)
        self.unchecked = {
            (method.upper(), path)
            for path, methods in document["paths"].items()
            for method in methods
        }

    def check(self, method: str, template: str, content_type: str, body: object) -> list[str]:
        """Return the differences between a successful response and its description."""
        response = self._document["paths"][template][method.lower()]["responses"]["200"]
        schema = response["content"][content_type]["schema"]
        self.unchecked.discard((method, template))
        validator = jsonschema_rs.Draft202012Validator(
            {**schema, "components": self._document["components"]}, validate_formats=True
        )
        return [
            f"{method} {template} at {error.instance_path}: {error.message}"
            for error in validator.iter_errors(body)
        ]


def _forbid_undeclared_fields(part: Any, field: str = "") -> Any:
    """Return a copy in which an object has only the fields that it declares."""
    if isinstance(part, list):
        return [_forbid_undeclared_fields(item, field) for item in part]
    if not isinstance(part, dict):
        return part
    copy = {
        key: _forbid_undeclared_fields(value, field if key == "anyOf" else key)
        for key, value in part.items()
    }
    if part.get("type") == "object" and ("properties" in part or field not in _FREE_FORM):
        copy.setdefault("additionalProperties", False)
    return copy
