"""Check a parsed server.yaml against the declared keys, and build its blocks."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from ..base.hidden_values import get_plain_type
from ..base.json_text import Path as KeyPath
from ..base.json_text import TextPosition
from ..base.redaction import is_plain_word
from ..base.text import check_name
from . import explain
from .combinations import COMBINATION_CHECKS
from .model import Secret
from .options import REQUIRED, Key, Option, list_keys
from .yaml_text import AdviceToQuote, ParsedDocument, parse_bool_or_int


class ConfigValidator:
    """A validator for one parsed server.yaml that collects every error in `problems`.

    Types are strict: a quoted number is not a number, unless the value comes from an environment
    variable. `substituted` maps the key path of each such value to the variable's name. If a method
    adds an error to `problems`, ignore its return value.
    """

    def __init__(self, document: ParsedDocument, substituted: Mapping[KeyPath, str]) -> None:
        self.problems: list[tuple[TextPosition, KeyPath, str]] = []
        self._document = document
        self._substituted = substituted

    def read_keys(self, block: type, tree: Mapping[str, Any], path: KeyPath) -> dict[str, Any]:
        """Return the constructor arguments of `block` for the mapping at `path`."""
        keys = list_keys(block)
        arguments = {}
        for name, key in keys.items():
            if name in tree:
                arguments[key.attribute] = self._read_value(key, tree[name], (*path, name))
            elif key.default is REQUIRED:
                self._record_problem((*path, name), "is missing")
            else:
                arguments[key.attribute] = key.make_default()
        # A program may pass the result of `dataclasses.asdict`, which includes private fields.
        private = {field.name for field in fields(block) if field.name.startswith("_")}
        for name in (name for name in tree if name not in keys and name not in private):
            # A name that is not a plain word may be part of a secret, so it is not shown.
            shown_path = (*path, name) if is_plain_word(name) else path
            place = self._document.keys.get((*path, name))
            self._record_problem(shown_path, explain.describe_unknown_key(name, block), place)
        return arguments

    def _read_value(self, key: Key, value: Any, path: KeyPath) -> object:
        if value is None and key.default is None:
            return None
        if key.container is None:
            return self._read_item(key, value, path)
        if key.option.accepts_single and not isinstance(value, list):
            return (self._read_item(key, value, path),)
        is_list = key.container is tuple or (key.option.accepts_list and isinstance(value, list))
        if not self._check_has_expected_type(list if is_list else dict, value, path):
            return None
        if isinstance(value, dict):
            for name in value:
                self._run_check_and_record_error(check_name, name, (*path, name))
            return {name: self._read_item(key, item, (*path, name)) for name, item in value.items()}
        if (limit := key.option.max_items) and len(value) > limit:
            self._record_problem(path, f"has {len(value)} items; allowed: {limit} or fewer")
            return None
        return tuple(self._read_item(key, item, (*path, i)) for i, item in enumerate(value))

    def _read_item(self, key: Key, value: Any, path: KeyPath) -> object:
        if key.is_block:
            return self._read_block(key.type, value, path)
        if key.type in (int, bool) and path in self._substituted:
            parsed = parse_bool_or_int(value.strip())
            value = value if parsed is None else parsed
        # For a key with choices, listing them says more than naming the type.
        if not key.option.choices and not self._check_has_expected_type(key.type, value, path):
            return None
        if allowed := _find_violated_constraint(key.option, value):
            self._record_problem(
                path, f"is {explain.describe_value(path, value)}; allowed: {allowed}"
            )
            return None
        if key.option.check:
            value = self._run_check_and_record_error(key.option.check, value, path)
        if key.type is Path:
            return self._run_check_and_record_error(_parse_absolute_path, value, path)
        return Secret(value) if key.type is Secret else value

    def _read_block(self, block: type, value: Any, path: KeyPath) -> object:
        problem_count = len(self.problems)
        if not self._check_has_expected_type(dict, value, path):
            return None
        arguments = self.read_keys(block, value, path)
        if len(self.problems) > problem_count:
            return None
        result = block(**arguments)
        if block in COMBINATION_CHECKS:
            self._run_check_and_record_error(COMBINATION_CHECKS[block], result, path)
        return result

    def _check_has_expected_type(self, expected: type, value: object, path: KeyPath) -> bool:
        """Return whether `value` has the `expected` type, and record an error if it does not."""
        written_type = str if expected in (Path, Secret) else expected
        is_expected = get_plain_type(value) is written_type
        if not is_expected:
            spelling = self._document.number_spellings.get(path)
            is_unquoted = expected in (int, bool) and self._discard_advice_to_quote(path)
            message = explain.describe_wrong_type(
                path, value, expected, spelling, is_quoted=not is_unquoted
            )
            self._record_problem(path, message)
        return is_expected

    def _discard_advice_to_quote(self, path: KeyPath) -> bool:
        """Remove the parser's error for an ambiguous value, and return whether there was one.

        It advises quotes, which a key for a number or a boolean rejects too.
        """
        problems = self._document.problems
        ambiguous = [p for p in problems if p[1] == path and isinstance(p[2], AdviceToQuote)]
        for problem in ambiguous:
            problems.remove(problem)
        return bool(ambiguous)

    def _run_check_and_record_error(
        self, check: Callable[[Any], object], value: object, path: KeyPath
    ) -> object:
        try:
            return check(value)
        except ValueError as error:
            self._record_problem(path, explain.describe_failed_check(path, value, error))
            return value

    def _record_problem(
        self, path: KeyPath, message: str, place: TextPosition | None = None
    ) -> None:
        if path in self._substituted:
            message += f" (from environment variable {self._substituted[path]})"
        self.problems.append((place or self._document.locate(path), path, message))


def _find_violated_constraint(option: Option, value: Any) -> str | None:
    """Describe what is allowed if `value` is outside the choices, bounds or pattern."""
    if option.choices and value not in option.choices:
        return " or ".join(", ".join(map(repr, option.choices)).rsplit(", ", 1))
    if option.pattern and not re.fullmatch(option.pattern[0], value):
        return option.pattern[1]
    if option.bounds:
        low, high = option.bounds
        if isinstance(value, str):
            return None if low <= len(value) <= high else f"{low} to {high} characters"
        if not low <= value <= high:
            return f"{low} or more" if value < low else f"{high} or less"
    return None


def _parse_absolute_path(text: str) -> Path:
    if not text.startswith("/"):
        raise ValueError(f"{text!r} is not an absolute path; it must start with /")
    if "\0" in text:
        raise ValueError("a path cannot contain a null character")
    return Path(text)
