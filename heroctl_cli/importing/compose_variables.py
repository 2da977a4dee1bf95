"""Replace variables such as `${TAG:-latest}` in a Compose file, by the rules of Compose."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from .env_file import iter_raw_assignments

SECRET_VARIABLE: Final = re.compile(r"(?i)PASS|PWD|SECRET|TOKEN|KEY|CREDENTIAL|SALT|DSN|AUTH(?!OR)")
_REFERENCE: Final = re.compile(r"\$(?:\$|([A-Za-z_]\w*)|\{)", re.ASCII)
_EXPRESSION: Final = re.compile(r"([A-Za-z_]\w*)(?:(:?)([-+?])(.*))?", re.ASCII | re.DOTALL)
_ESCAPES: Final = dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)) | {"$": "$$"}
_MAX_NESTING: Final = 32
_PROJECT_NAME: Final = "COMPOSE_PROJECT_NAME"


class UnresolvedVariable(ValueError):
    """Compose would refuse the text. The message never quotes a value."""


class ComposeVariables:
    """The variables of a Compose project.

    Attributes:
        used: The names of the variables whose values were inserted.
    """

    def __init__(self, environment: Mapping[str, str], env_file_text: str = "") -> None:
        """Combine the environment with the project's .env file, which it overrides."""
        # A file from someone else must not be able to copy this command's token into a job.
        self._values = {k: v for k, v in environment.items() if not k.startswith("HEROCTL_")}
        self.used: set[str] = set()
        self._incomplete: set[str] = set()  # These refer to a variable that is not set.
        self._inserted: list[str] = []
        self._is_project_name_derived = False
        for name, text in _iter_templates(env_file_text, ".env"):
            if name not in environment and text is not None:
                self._assign(name, text)

    def resolve_env_file(
        self, text: str, file: str, earlier: Mapping[str, str]
    ) -> Iterator[tuple[str, str]]:
        """Yield the variables of a service's `env_file`, or raise UnresolvedVariable.

        A reference means the project's variable, or else that of an earlier line or file.
        """
        scope = ComposeVariables({**earlier, **self._values})
        scope._incomplete = self._incomplete
        for name, template in _iter_templates(text, file):
            unset: set[str] = set()
            if template is None and name not in scope._values:
                continue
            value = scope.interpolate(f"${{{name}}}" if template is None else template, unset)
            if unset:
                raise UnresolvedVariable(f"a value in {file} refers to a variable that is not set")
            if name not in self._values:
                scope._values[name] = value
            yield name, value

    def _assign(self, name: str, text: str) -> None:
        unset: set[str] = set()
        try:
            self._values[name] = self.interpolate(text, unset)
        except UnresolvedVariable as error:
            raise UnresolvedVariable(f"{name} in .env: {error}") from None
        (self._incomplete.add if unset else self._incomplete.discard)(name)

    def set_project_name(self, name: str) -> None:
        """Define COMPOSE_PROJECT_NAME as Compose does, unless it is set."""
        name = re.sub(r"[^a-z0-9_-]", "", self.interpolate(name, set()).lower()).lstrip("_-")
        self._is_project_name_derived = _PROJECT_NAME not in self._values
        self._values.setdefault(_PROJECT_NAME, name)

    def describe_unset(self, name: str) -> str:
        """Say what is missing, without quoting .env, where `$word` can be part of a password."""
        is_incomplete = name in self._incomplete
        return f"{name} {'refers to a variable that ' * is_incomplete}is not set"

    def get(self, name: str) -> str | None:
        if name in self._values:
            self.used.add(name)
        return self._values.get(name)

    def find_outside_variable(self, text: str) -> str | None:
        """Return a variable whose value `text` takes from the environment or .env, if any."""
        self._inserted.clear()
        self.interpolate(text, set())
        derived = _PROJECT_NAME if self._is_project_name_derived else None
        return next((name for name in self._inserted if name != derived), None)

    def interpolate(self, text: str, unset: set[str], depth: int = 0) -> str:
        """Return `text` with its variables replaced, and add the missing ones to `unset`."""
        parts = []
        position = 0
        while match := _REFERENCE.search(text, position):
            parts.append(text[position : match.start()])
            position = match.end()
            if match[0] == "$$":
                parts.append("$")
            elif match[1]:
                parts.append(self._evaluate(match[1], unset, depth))
            else:
                end = _find_closing_brace(text, position)
                parts.append(self._evaluate(text[position:end], unset, depth))
                position = end + 1
        return "".join(parts) + text[position:]

    def _evaluate(self, expression: str, unset: set[str], depth: int) -> str:
        if not (match := _EXPRESSION.fullmatch(expression)) or depth > _MAX_NESTING:
            raise UnresolvedVariable("it has an invalid ${...}; write $$ for a dollar sign")
        name, colon, operator, argument = match.groups()
        value = self.get(name)
        is_set = bool(value) if colon else value is not None
        if operator == "+":
            return self.interpolate(argument, unset, depth + 1) if is_set else ""
        if is_set:
            unset.update({name} & self._incomplete)
            self._inserted += [name] if value else []
            return value or ""
        if operator == "?":
            raise UnresolvedVariable(f"the required variable {name} is not set")
        if operator == "-":
            return self.interpolate(argument, unset, depth + 1)
        unset.add(name)
        return ""


def _iter_templates(env_file_text: str, file: str) -> Iterator[tuple[str, str | None]]:
    """Yield each variable of an env file with the text to interpolate, or None if it has none."""
    for name, quote, text in iter_raw_assignments(env_file_text, file):
        if text and quote == '"':
            text = re.sub(r"\\(.)", lambda match: _ESCAPES.get(match[1], match[0]), text)
        yield name, text.replace("$", "$$") if text and quote == "'" else text


def _find_closing_brace(text: str, start: int) -> int:
    """Return the brace that ends the expression at `start`, or the last one if none balances."""
    level = 1
    for index in range(start, len(text)):
        level += {"{": 1, "}": -1}.get(text[index], 0)
        if level == 0:
            return index
    if (last := text.rfind("}", start)) < 0:
        raise UnresolvedVariable("it has a ${ that is never closed; write $$ for a dollar sign")
    return last
