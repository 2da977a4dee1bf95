"""Which labels a row must have, in the words of kubectl: `team=shop,tier in (web, db),!old`."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final

from ... import limits
from ...base.quoting import quote
from ...base.text import typed_fault
from ...errors import UsageError
from ...values.permissions import matcher
from ..values import text_map

_SET: Final = re.compile(r"\s*([^\s,=!()]+)\s+(in|notin)\s*\(([^()]*)\)\s*(?:,|\Z)")
_KEY: Final = re.compile(r"[^\s=!()<>\"']+")  # one with a space is likely a mistake
_ALLOWED: Final = (
    "allowed, with commas between: team=shop, team!=shop, team in (shop, web), "
    "team notin (shop, web), team, !team"
)
_LITERAL_BEGIN: Final = re.compile(r"\A[^*?[]*")
_LITERAL_END: Final = re.compile(r"[^*?\]]*\Z")

Match = Callable[[str], object]


@dataclass(frozen=True, slots=True)
class Term:
    """The label `key` has one of `values` (None: any). With `is_negated` it has none of them, or
    there is no such label."""

    key: str
    values: frozenset[str] | None
    is_negated: bool = False

    def fits(self, labels: Mapping[str, str]) -> bool:
        """True for what is wanted."""
        has = self.key in labels and (self.values is None or labels[self.key] in self.values)
        return has != self.is_negated


def terms_of(labels: Mapping[str, str] | str | None) -> tuple[Term, ...]:
    """What must all fit: a selector, or the labels that a row must have. UsageError for a selector
    that is none, with the part that is wrong."""
    if isinstance(labels, str):
        terms = tuple(islice(_terms(labels), limits.SELECTOR_TERMS + 1))
        if len(terms) > limits.SELECTOR_TERMS:
            raise UsageError(
                f"the selector has more than {limits.SELECTOR_TERMS} terms",
                hint="combine the values of one label, as in: team notin (shop, web)",
            )
        _check_together(terms)
        return terms
    wanted = text_map("labels", labels)
    return tuple(Term(key, frozenset({value})) for key, value in wanted.items())


def _terms(selector: str) -> Iterator[Term]:
    at = 0
    while at < len(selector):
        if found := _SET.match(selector, at):
            key, operator, listed = found.groups()
            values = frozenset(map(str.strip, listed.split(",")))
            part, at = found[0], found.end()
            term = Term(key, values, is_negated=operator == "notin")
        else:
            comma = selector.find(",", at)
            part = selector[at : None if comma < 0 else comma]
            at += len(part) + 1
            if not part.strip():
                continue  # a comma at the end
            term = _term(part.strip())
        part = part.strip()
        for text in (term.key, *(term.values or ())):
            _check(part, text)
        yield term


def _check_together(terms: Iterable[Term]) -> None:
    """UsageError for a label that would need two values at once."""
    left: dict[str, frozenset[str]] = {}
    for term in terms:
        if term.values is not None and not term.is_negated:
            both = left.get(term.key, term.values) & term.values
            if not both:
                told = ", ".join(sorted(left[term.key] | term.values))
                hint = f"for one or the other: {term.key} in ({told})"
                raise UsageError(f"no row has two labels {term.key}", hint=hint)
            left[term.key] = both


def _term(part: str) -> Term:
    key, equals, value = part.partition("=")
    if equals:
        is_negated = key.endswith("!")
        key, value = key.removesuffix("!").strip(), value.removeprefix("=").strip()
        if key:
            return Term(key, frozenset({value}), is_negated)
    key = part.removeprefix("!").strip()
    if not _KEY.fullmatch(key):
        raise UsageError(f"selector {quote(part)} is not understood", hint=_ALLOWED)
    return Term(key, None, is_negated=part.startswith("!"))


def _check(part: str, text: str) -> None:
    """UsageError for what no label is, so that it would fit nothing or everything."""
    fault = typed_fault(text)
    if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"":
        fault = "has quotes in it: remove them"
    if fault is not None:
        raise UsageError(f"selector {quote(part)} {fault}")


class Globs:
    """The names that fit any of some patterns. A name is compared only with the patterns that begin
    as it does, or else end so: a thousand cost little more than one."""

    def __init__(self, globs: Iterable[str]) -> None:
        found: dict[tuple[int | None, int | None], dict[str, list[Match]]] = defaultdict(dict)
        for glob in set(globs):
            begin, end = _LITERAL_BEGIN.findall(glob)[0], _LITERAL_END.findall(glob)[0]
            part = (0, len(begin)) if begin or not end else (-len(end), None)
            match = _any if glob == f"{begin}*" else matcher(glob)
            found[part].setdefault(begin or end, []).append(match)
        self._parts = [(slice(*part), by_text) for part, by_text in found.items()]

    def __contains__(self, name: str) -> bool:
        for part, by_text in self._parts:
            for match in by_text.get(name[part], ()):
                if match(name):
                    return True
        return False


def _any(_: str) -> bool:
    return True
