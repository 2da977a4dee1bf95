"""Render the entries of the Python reference, so that each description appears once.

Only repetitions are replaced. A docstring that says anything else keeps its text.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Final

from .markdown import format_names, make_anchor
from .python_entries import DocEntry, DocItem

# The descriptions that the index gives, by section and name. Further texts are synonyms.
COMMON: Final = {
    ("Args", "actor"): (
        "The caller whose permissions are checked.",
        "The caller, whose permissions are checked.",
        "The caller whose permissions apply.",
    ),
    ("Args", "consistency"): ('"linearizable", or "stale" to read the node\'s local state.',),
    ("Args", "request_id"): ("An idempotency key. Reuse it when you retry the write.",),
    ("Args", "expect"): (
        "The revision that the row must have, 0 if it must not exist, or None for any.",
    ),
    ("Returns", ""): (
        "The revision of the write.",
        "The command. Nothing is written until it is submitted.",
    ),
    ("Attributes", "revision"): ("The state revision of the last write.",),
    ("Attributes", "created_ms"): ("The creation time, in Unix milliseconds.",),
    ("Attributes", "modified_ms"): ("The time of the last change, in Unix milliseconds.",),
    ("Raises", "CommandRejected"): ("The request was refused, as Denied, Invalid or NotFound.",),
    ("Raises", "Denied"): (
        "The caller does not have permission.",
        "The actor does not have permission.",
    ),
    ("Raises", "Invalid"): ("An argument is not valid.",),
    ("Raises", "NotApplied"): ("The cluster has no leader or no quorum.",),
    ("Raises", "OutcomeUnknown"): (
        "The write may have been applied. Retry with the same `request_id`.",
    ),
    ("Raises", "Unreachable"): ("No node responded.",),
}
# A shorter text is quicker to read again than to look up.
_MIN_LINKED_WORDS: Final = 10
_TIME_UNIT: Final = re.compile(
    r",? in (Unix milliseconds|milliseconds since (1970|the Unix epoch))"
)
_FILLER_WORDS: Final = frozenset({"the", "a", "an", "of", "s", "to"})


def list_common_items(kind: str) -> str:
    """Return the index's list of the common attributes or errors."""
    return "\n".join(
        f"- `{name}`: {texts[0]}" for (section, name), texts in COMMON.items() if section == kind
    )


def _split_words(text: str) -> set[str]:
    return {word.lower() for word in re.findall(r"[A-Z]?[a-z]+|[A-Z]+|\d+", text)}


def shorten_item(item: DocItem, entry: DocEntry) -> DocItem:
    """Remove the text that the index has, or that only restates the item's name and its entry."""
    is_common = item.text in COMMON.get((item.kind, item.name), ())
    if is_common and (item.kind != "Returns" or entry.signature.endswith(("Written", "Command"))):
        return replace(item, text="")
    # Without a text, an error or a common name would seem to have the meaning that the index gives.
    needs_text = item.kind == "Raises" or (item.name and (item.kind, item.name) in COMMON)
    if not needs_text and _restates_name(item, entry):
        return replace(item, text="")
    if item.name.endswith("_ms"):
        return replace(item, text=_TIME_UNIT.sub("", item.text))
    return item


def _restates_name(item: DocItem, entry: DocEntry) -> bool:
    """Return whether a text adds no word, like "rules: The rules of the policy." in `Policy`."""
    summary = entry.prose.partition("\n")[0]
    name = _split_words(item.name or entry.signature.partition(" -> ")[2])
    words = _split_words(item.text) - _FILLER_WORDS
    return bool(words & name) and words <= name | _split_words(f"{entry.title} {summary}")


def _merge_items(items: Iterable[DocItem]) -> list[str]:
    """Return a line for each distinct text, with the names of all items that have it."""
    names: dict[str, list[str]] = {}
    for item in items:
        names.setdefault(item.text, []).append(item.declaration or item.name)
    pairs = ((format_names(filter(None, group)), text) for text, group in names.items())
    return [": ".join(filter(None, pair)) for pair in pairs]


def render_attributes(items: Iterable[DocItem]) -> Iterator[str]:
    """Yield the lines of a list. The order is kept, because it is also that of the constructor."""
    for _, group in groupby(items, lambda item: item.text):
        yield from (f"- {line}" for line in _merge_items(group))


def _render_lists(entry: DocEntry, items: Sequence[DocItem]) -> Iterator[str]:
    """Yield the paragraphs for `items`. A constructor's list is set apart from the attributes."""
    yield "\n".join(render_attributes(item for item in items if item.kind == "Attributes"))
    arguments = [item for item in items if item.kind == "Args" and item.text]
    if arguments and not entry.signature:
        yield "Constructor arguments:"
    yield "\n".join(f"- {line}" for line in _merge_items(arguments))
    for item in items:
        if item.kind in ("Returns", "Yields") and item.text:
            yield f"**{item.kind}:** {item.text}"
    errors = [item for item in items if item.kind == "Raises"]
    causes = _merge_items(error for error in errors if error.text)
    if common := format_names(error.name for error in errors if not error.text):
        causes.append(f"[{common}](../python.md#common-errors).")
    if causes:
        yield "**Raises** " + "<br>\n".join(causes)


def _count_words(items: Iterable[DocItem]) -> int:
    return sum(len(item.text.split()) for item in items)


def _get_name(entry: DocEntry) -> str:
    return entry.title.rpartition(".")[2].removeprefix("Async")


def _format_link(entry: DocEntry, target_page: str, page: str) -> str:
    file = "" if target_page == page else target_page
    return f"[`{entry.title}`]({file}#{make_anchor(entry.title)})"


class EntryRenderer:
    """Render entries in reading order, with links to the text that earlier entries have."""

    def __init__(self) -> None:
        # Each earlier entry, its page, and the items that it describes in full.
        self._rendered: list[tuple[DocEntry, str, set[DocItem]]] = []

    def render_section(self, entries: Sequence[DocEntry], page: str) -> list[str]:
        """Return the paragraphs of a class or service. Methods that it shares are only linked."""
        head, *methods = entries
        parts = [f"## {head.title}\n{self.render(head, page)}"]
        links: dict[str, list[str]] = {}
        described = []
        for method in methods:
            twin = self._find_twin(method)
            if twin and method.signature == twin[0].signature:
                links.setdefault("Also has", []).append(_format_link(*twin, page))
            elif twin and method.signature == f"async {twin[0].signature}":
                links.setdefault("Also has, as `async` methods,", []).append(
                    _format_link(*twin, page)
                )
            else:
                described.append(f"### {method.title}\n{self.render(method, page)}")
        parts += [f"{label} {', '.join(targets)}." for label, targets in links.items()]
        return parts + described

    def render(self, entry: DocEntry, page: str) -> str:
        """Return the Markdown of an entry on `page`, without its heading."""
        signature = f"`{entry.signature}`\n\n" if entry.signature else ""
        if twin := self._find_twin(entry):
            return f"{signature}Same as {_format_link(*twin, page)}."
        prose = self._shorten_prose(entry, page)
        items = [shorten_item(item, entry) for item in entry.items]
        linkable = {item for item in items if item.name and item.text}
        shared, link = self._find_shared_items(linkable, page)
        self._rendered.append((entry, page, linkable - shared))
        items = [replace(item, text=f"See {link}.") if item in shared else item for item in items]
        return signature + "\n\n".join(filter(None, [prose, *_render_lists(entry, items)]))

    def _shorten_prose(self, entry: DocEntry, page: str) -> str:
        """Return the prose, or its summary and a link if an earlier entry has the same details."""
        summary, _, details = entry.prose.partition("\n\n")
        if len(details.split()) >= _MIN_LINKED_WORDS:
            for other, target_page, _ in self._rendered:
                if other.prose.partition("\n\n")[2] == details:
                    return f"{summary} See {_format_link(other, target_page, page)}."
        return entry.prose

    def _find_twin(self, entry: DocEntry) -> tuple[DocEntry, str] | None:
        """Return an earlier entry with the same name and documentation, and its page."""
        if len(entry.prose.split()) + _count_words(entry.items) < _MIN_LINKED_WORDS:
            return None
        for other, page, _ in self._rendered:
            has_same_text = (other.prose, other.items) == (entry.prose, entry.items)
            if has_same_text and _get_name(other) == _get_name(entry):
                return other, page
        return None

    def _find_shared_items(self, items: set[DocItem], page: str) -> tuple[set[DocItem], str]:
        """Return the most text in `items` that one earlier entry has, and a link to that entry."""
        candidates = [
            (items & described, _format_link(other, target_page, page))
            for other, target_page, described in self._rendered
            if _count_words(items & described) >= _MIN_LINKED_WORDS
        ]
        return max(candidates, key=lambda pair: _count_words(pair[0]), default=(set(), ""))
