"""Label selectors in kubectl syntax, such as `team=shop,tier in (web, db),!old`, and globs."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from ... import limits
from ...base.deferred import LazyPattern
from ...base.quoting import quote
from ...base.text import find_character_error
from ...errors import UsageError
from ...values.permissions import compile_glob
from ..values import validate_text_map

_SET: Final = LazyPattern(r"\s*([^\s,=!()]+)\s+(in|notin)\s*\(([^()]*)\)\s*(?:,|\Z)")
_KEY: Final = LazyPattern(r"[^\s=!()<>\"']+")  # A key with a space is probably a typo.
_SYNTAX_HINT: Final = (
    "use comma-separated terms such as: team=shop, team!=shop, team in (shop, web), "
    "team notin (shop, web), team, !team"
)
_LITERAL_PREFIX: Final = LazyPattern(r"\A[^*?[]*")
_LITERAL_SUFFIX: Final = LazyPattern(r"[^*?\]]*\Z")
_GLOB_ELEMENT: Final = LazyPattern(r"\[!?+\]?+[^]]*\]|.", re.DOTALL)

Match = Callable[[str], object]


class SelectorTerm(NamedTuple):
    """One condition of a selector: the label `key` has one of `values`, or any value if None.

    With `is_negated`, the label must be absent or have none of the values.
    """

    key: str
    values: frozenset[str] | None
    is_negated: bool = False

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Return whether `labels` satisfy this condition."""
        is_match = self.key in labels and (self.values is None or labels[self.key] in self.values)
        return is_match != self.is_negated


def parse_selector(labels: Mapping[str, str] | str | None) -> tuple[SelectorTerm, ...]:
    """Convert a selector, or a mapping of required labels, to terms that must all match.

    Raises:
        UsageError: The selector is malformed. The message quotes the offending part.
    """
    if isinstance(labels, str):
        terms = tuple(islice(_parse_selector_terms(labels), limits.SELECTOR_TERMS + 1))
        if len(terms) > limits.SELECTOR_TERMS:
            raise UsageError(
                f"the selector has more than {limits.SELECTOR_TERMS} terms",
                hint="combine the values of one label, as in: team notin (shop, web)",
            )
        _check_selector_is_satisfiable(terms)
        return terms
    required = validate_text_map("labels", labels)
    return tuple(SelectorTerm(key, frozenset({value})) for key, value in required.items())


def _parse_selector_terms(selector: str) -> Iterator[SelectorTerm]:
    position = 0
    while position < len(selector):
        if match := _SET.match(selector, position):
            key, operator, listed = match.groups()
            values = frozenset(map(str.strip, listed.split(",")))
            part = match[0]
            position = match.end()
            term = SelectorTerm(key, values, is_negated=operator == "notin")
        else:
            comma = selector.find(",", position)
            part = selector[position : None if comma < 0 else comma]
            position += len(part) + 1
            if not part.strip():
                continue  # Ignore a trailing comma.
            term = _parse_equality_or_existence_term(part.strip())
        part = part.strip()
        for text in (term.key, *(term.values or ())):
            _check_label_characters(part, text)
        yield term


def _check_selector_is_satisfiable(terms: Iterable[SelectorTerm]) -> None:
    """Raise UsageError if the terms require one label to have two different values."""
    candidates: dict[str, frozenset[str]] = {}
    for term in terms:
        if term.values is not None and not term.is_negated:
            both = candidates.get(term.key, term.values) & term.values
            if not both:
                choices = ", ".join(sorted(candidates[term.key] | term.values))
                hint = f"to match either value, use: {term.key} in ({choices})"
                raise UsageError(
                    f"the selector requires two different values for the label {term.key}",
                    hint=hint,
                )
            candidates[term.key] = both


def _parse_equality_or_existence_term(term_text: str) -> SelectorTerm:
    key, equals, value = term_text.partition("=")
    if equals:
        is_negated = key.endswith("!")
        key = key.removesuffix("!").strip()
        value = value.removeprefix("=").strip()
        if key:
            return SelectorTerm(key, frozenset({value}), is_negated)
    key = term_text.removeprefix("!").strip()
    if not _KEY.fullmatch(key):
        raise UsageError(f"selector {quote(term_text)} is not understood", hint=_SYNTAX_HINT)
    return SelectorTerm(key, None, is_negated=term_text.startswith("!"))


def _check_label_characters(selector_term: str, text: str) -> None:
    problem = find_character_error(text)
    if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"":
        problem = "has quotes in it: remove them"
    if problem is not None:
        raise UsageError(f"selector {quote(selector_term)} {problem}")


def find_literal_prefix(glob: str) -> str:
    """Return the text with which every name that matches `glob` starts."""
    prefix: str = _LITERAL_PREFIX.findall(glob)[0]
    return prefix


def can_match_under(glob: str, prefix: str) -> bool:
    """Return whether some name that starts with `prefix` matches `glob`."""
    elements = _GLOB_ELEMENT.findall(glob)
    for element, character in zip(elements, prefix, strict=False):
        if element == "*":
            return True
        if not compile_glob(element)(character):
            return False
    return len(elements) >= len(prefix)


def matches_all_under(glob: str, prefix: str) -> bool:
    """Return whether every name that starts with `prefix` matches `glob`."""
    return glob.endswith("*") and compile_glob(glob)(prefix) is not None


class GlobSet:
    """A set of glob patterns that supports fast `name in globs` tests.

    Patterns are indexed by their literal prefix, or else their literal suffix, so a thousand
    patterns cost little more than one.
    """

    def __init__(self, globs: Iterable[str]) -> None:
        index: dict[tuple[int | None, int | None], dict[str, list[Match]]] = defaultdict(dict)
        for glob in set(globs):
            prefix = find_literal_prefix(glob)
            suffix = _LITERAL_SUFFIX.findall(glob)[0]
            part = (0, len(prefix)) if prefix or not suffix else (-len(suffix), None)
            match = _match_any_name if glob == f"{prefix}*" else compile_glob(glob)
            index[part].setdefault(prefix or suffix, []).append(match)
        self._parts = [(slice(*part), by_text) for part, by_text in index.items()]

    def __contains__(self, name: str) -> bool:
        for part, by_text in self._parts:
            for match in by_text.get(name[part], ()):
                if match(name):
                    return True
        return False


def _match_any_name(_: str) -> bool:
    return True
