"""The generated reference states shared text once, and each entry still leads to it."""

from __future__ import annotations

import re
from dataclasses import replace

from scripts.generators.commands_page import collect_help_texts, parse_rows, render_commands
from scripts.generators.markdown import make_anchor
from scripts.generators.python_entries import DocEntry, DocItem
from scripts.generators.python_text import EntryRenderer

TTL = DocItem("Args", "ttl_s", "How long the lock outlives its last renewal, from 5 to 120 s.")
LOCK = DocEntry("Client.lock", "Acquire a lock.", (TTL,), "lock(name: str, ttl_s=15.0) -> Lock")


def strip_markup(text: str) -> str:
    return re.sub(r"[`()\[\]]| RANGE", "", text)


def test_every_option_is_described_in_its_entry_or_one_link_away() -> None:
    parts = (part.partition("\n") for part in render_commands().split("\n## "))
    sections = {make_anchor(heading): body for heading, _, body in parts}
    client_links = "".join(f"[`{flag}`](#common-options)" for flag in ("-o", "--addr", "--context"))
    for path, text in collect_help_texts().items():
        anchor = make_anchor(path)
        section = sections[anchor].replace("[client options]", client_links)
        targets = dict(re.findall(r"\[`(-\S+?)`\]\(#(\S+?)\)", section))
        options = [row for row in parse_rows(text) if row.flag[0] == "-" and row.flag != "--help"]
        assert set(targets) <= {option.flag for option in options}, path
        for option in options:
            target = sections[targets.get(option.flag, anchor)]
            assert strip_markup(f"- {option.term}: {option.text}\n") in strip_markup(target), path


def test_common_error_is_named_and_a_specific_cause_is_kept() -> None:
    items = (
        DocItem("Raises", "Unreachable", "No node responded."),
        DocItem("Raises", "Denied", "The actor is not the operator."),
    )
    text = EntryRenderer().render(replace(LOCK, items=items), "clients.md")
    assert "[`Unreachable`](../python.md#common-errors)" in text
    assert "No node responded." not in text
    assert "`Denied`: The actor is not the operator." in text


def test_description_is_omitted_only_if_it_adds_nothing() -> None:
    for text, is_kept in (("The name of the lock.", False), ("The name of the holder.", True)):
        entry = replace(LOCK, items=(DocItem("Args", "name", text),))
        assert (text in EntryRenderer().render(entry, "clients.md")) is is_kept


def test_repeated_argument_links_to_the_entry_that_describes_it() -> None:
    renderer = EntryRenderer()
    assert TTL.text in renderer.render(LOCK, "clients.md")
    for title in ("Other.semaphore", "Other.elect"):
        text = renderer.render(replace(LOCK, title=title), "other.md")
        assert "- `ttl_s`: See [`Client.lock`](clients.md#clientlock)." in text


def test_shared_method_keeps_a_signature_that_differs() -> None:
    renderer = EntryRenderer()
    renderer.render(LOCK, "clients.md")
    twin = replace(LOCK, title="AsyncClient.lock", signature="lock(name: str) -> AsyncLock")
    parts = renderer.render_section([DocEntry("AsyncClient", "A client."), twin], "clients.md")
    assert parts[1].endswith("-> AsyncLock`\n\nSame as [`Client.lock`](#clientlock).")
