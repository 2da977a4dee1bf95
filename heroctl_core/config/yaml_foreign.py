"""The PyYAML adapter for the files of other tools, such as Kubernetes and Compose.

Unlike HeroCtl's own documents, these may use anchors and merge keys. Every scalar except null is
returned as the text that was written, so a password such as 0123 or `no` never changes.
"""

from __future__ import annotations

from typing import Any, Final

import yaml

from .. import limits
from ..base import json_text
from ..base.text import TextParseError, compute_position_after, describe_character
from .yaml_hints import explain_syntax_error

_TAG: Final = "tag:yaml.org,2002:"
_PLAIN_TAGS: Final = frozenset(
    _TAG + name for name in ("str", "int", "float", "bool", "timestamp", "value", "map", "seq")
)
_MAX_EXPANSION: Final = 100  # Aliases may make the value this many times as large as the text.


def parse_foreign_documents(text: str) -> list[Any]:
    """Parse YAML or JSON into its non-empty documents.

    Raises:
        TextParseError: The text is malformed. The message quotes no value.
    """
    if json_text.looks_like_json(text):
        return [json_text.load(text)]
    try:
        roots = list(yaml.compose_all(text, Loader=yaml.SafeLoader))
    except yaml.MarkedYAMLError as error:
        at = _get_position(error.problem_mark or error.context_mark)
        begin = _get_position(error.context_mark) if error.context_mark else None
        message = f"{error.context or ''}: {error.problem or ''}"
        raise explain_syntax_error(text, message, at, begin) from None
    except yaml.reader.ReaderError as error:
        character = describe_character(text[error.position])
        position = compute_position_after(text[: error.position])
        raise TextParseError(f"{character}: remove it", *position) from None
    except RecursionError:
        raise TextParseError(f"nested deeper than {limits.NESTING} levels") from None
    builder = _ValueBuilder(min(_MAX_EXPANSION * len(text), limits.TEXT_BYTES))
    return [value for root in roots if (value := builder.build(root, 0)) is not None]


def _get_position(mark: Any) -> tuple[int, int]:
    return mark.line + 1, mark.column + 1


class _ValueBuilder:
    """Convert YAML nodes to plain values, within a budget that aliases cannot exceed."""

    def __init__(self, budget: int) -> None:
        self._budget = budget

    def build(self, node: Any, depth: int) -> Any:
        """Return the value of `node`, or raise TextParseError."""
        position = _get_position(node.start_mark)
        is_scalar = isinstance(node, yaml.ScalarNode)
        self._budget -= 1 + len(node.value)
        if depth > limits.NESTING or self._budget < 0:
            raise TextParseError("nested too deeply, or its aliases expand too far", *position)
        if node.tag == _TAG + "null":
            return None
        if node.tag not in _PLAIN_TAGS:
            raise TextParseError("tags are not supported: remove the tag, or quote this", *position)
        if is_scalar:
            if any("\ud800" <= character <= "\udfff" for character in node.value):
                raise TextParseError("an escape is a lone surrogate", *position)
            return node.value
        if isinstance(node, yaml.SequenceNode):
            return [self.build(item, depth + 1) for item in node.value]
        return self._build_mapping(node, depth + 1)

    def _build_mapping(self, node: Any, depth: int) -> dict[str, Any]:
        merged: dict[str, Any] = {}
        own: dict[str, Any] = {}
        for key_node, value_node in node.value:
            position, value = _get_position(key_node.start_mark), self.build(value_node, depth)
            if key_node.tag == _TAG + "merge":
                for source in value if isinstance(value, list) else [value]:
                    if not isinstance(source, dict):
                        raise TextParseError("<< can merge only mappings", *position)
                    merged = source | merged
            elif not isinstance(key := self.build(key_node, depth), str):
                message = "a key must be text; if this is a template, render it first"
                raise TextParseError(message, *position)
            elif key in own:
                raise TextParseError("duplicate key; separate documents with ---", *position)
            else:
                own[key] = value
        return merged | own
