"""Decide which environment variable each selected value sets. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, TypeVar

import click

from heroctl_core.base import variables
from heroctl_core.base.deferred import dataclass
from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.redaction import HIDDEN, is_plain_word
from heroctl_core.errors import CommandRejected, UsageError

from .selection import Selector, SelectorIndex, StoredValue

F = TypeVar("F", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True)
class VariableSource:
    """A selector, and the variable that it sets unless it is a prefix."""

    selector: Selector
    variable: str = ""


def add_mapping_options(function: F) -> F:
    """Add --secret and --setting, which map one value to a variable."""
    for kind in ("setting", "secret"):
        function = click.option(
            f"--{kind}", multiple=True, metavar="VARIABLE=NAME",
            help=f"Set VARIABLE to the {kind} NAME. Can be repeated.",
        )(function)  # fmt: skip
    return function


def parse_sources(
    kind: str, prefixes: Sequence[str], mappings: Sequence[str]
) -> Iterator[VariableSource]:
    """Yield a source for each prefix and each VARIABLE=NAME argument, or raise UsageError."""
    for prefix in dict.fromkeys(prefixes):
        yield VariableSource(Selector(kind, variables.check_prefix(prefix), is_prefix=True))
    for mapping in mappings:
        variable, _, name = mapping.partition("=")
        if not name or not variables.VARIABLE_NAME.fullmatch(variable):
            hint = f"for example: --{kind} DB_URL=shop/db, or for a prefix: --{kind}s shop/"
            raise UsageError(f"--{kind} needs VARIABLE=NAME", hint=hint)
        yield VariableSource(Selector(kind, name), variable)


def assign_variables(
    sources: Sequence[VariableSource], values: Sequence[StoredValue]
) -> dict[str, StoredValue]:
    """Return the value of each variable.

    Raises:
        NotFound: A name or a prefix selects nothing.
        Invalid: A value cannot become a variable. The message lists every such value.
    """
    mapped: dict[Selector, list[str]] = {}
    for source in sources:
        mapped.setdefault(source.selector, []).append(source.variable)
    index = SelectorIndex(mapped)
    _check_sources_exist(sources, index.group(values))
    assigned: dict[str, StoredValue] = {}
    errors: list[str] = []
    for value in values:
        selector = index.find(value.kind, value.name)[0]
        names = mapped[selector]
        if selector.is_prefix:
            suffix = value.name.removeprefix(selector.name)
            name = variables.derive_variable_name(suffix, value.spelling)
            errors += _find_derived_name_errors(value, name)
            names = [name]
        if b"\0" in value.data:
            errors.append(f"{value} contains a NUL byte, which a variable cannot hold")
        for name in names:
            if (first := assigned.setdefault(name, value)) is not value:
                errors.append(f"{first} and {value} would both set {name}: map one explicitly")
    if errors:
        raise CommandRejected("invalid", "\n".join(errors))
    return dict(sorted(assigned.items()))


def format_mapping_option(kind: str, variable: str, name: str) -> str:
    """Return the option that maps a secret or setting to a variable explicitly."""
    return f"--{kind} {shell_quote(f'{variable}={name}')}"


def _find_derived_name_errors(value: StoredValue, variable: str) -> Iterator[str]:
    if not variables.VARIABLE_NAME.fullmatch(variable):
        option = format_mapping_option(value.kind, "VARIABLE", value.name)
        yield f"{value} has no valid variable name: choose one with {option}"
    elif variables.is_protected_variable(variable):
        option = format_mapping_option(value.kind, variable, value.name)
        yield f"{value} would set the protected variable {variable}: to allow that, add {option}"


def _check_sources_exist(sources: Sequence[VariableSource], matched: Collection[Selector]) -> None:
    """Raise NotFound for a missing name, or for a prefix with neither secrets nor settings."""
    used_prefixes = {selector.name for selector in matched if selector.is_prefix}
    for source in sources:
        selector = source.selector
        if selector.is_prefix and selector.name not in used_prefixes:
            raise CommandRejected(
                "not_found",
                f"no {selector.kind} has the prefix {selector.name}",
                hint="check the prefix, and that the token may read these names",
            )
        if not selector.is_prefix and selector not in matched:
            # The user may have typed the secret's value in place of its name.
            is_name = selector.kind == "setting" or all(
                map(is_plain_word, selector.name.split("/"))
            )
            name = selector.name if is_name else HIDDEN
            message = f"{selector.kind} {name} for {source.variable} does not exist"
            raise CommandRejected("not_found", message)
