"""Tests that YAML syntax errors say how to fix them, with either parser."""

from __future__ import annotations

import pytest
import yaml

from heroctl_core.config import yaml_text
from heroctl_core.config.documents import parse_values
from heroctl_core.errors import ConfigError

TEXTS = {
    "schedule: */15 * * * *": ("1:11", "a value that begins with * needs quotes"),
    "host: *.example.org": ("1:7", "a value that begins with * needs quotes"),
    "a: &": ("1:4", "a value that begins with & needs quotes"),
    "user: @me": ("1:7", "a value that begins with @ needs quotes"),
    "a: %x": ("1:4", "a value that begins with % needs quotes"),
    "a: ?": None,
    "api: {listen: [::1]:7101}": ("1:", "a value with one of [ ] { } , : in it needs quotes"),
    "listen: [::1]:7101": ("1:", "a value with one of [ ] { } , : in it needs quotes"),
    "limits: {node_silence_s: ${S}}": (
        "1:27",
        "a value with one of [ ] { } , : in it needs quotes",
    ),
    "title: note: x": ("1:12", "a value with a colon and a space in it needs quotes"),
    'a: "x\nb: 1': ("1:4", "this quote is never closed"),
    "a: 'x\n---\nb: 1": ("1:4", "this quote is never closed"),
    'a: "x" y': ("1:8", "quote the whole value"),
    "a: 'don't'": ("1:9", "quote the whole value"),
    'a: "C:\\Data"': ("1:4", "double the backslash"),
    "a: [1, 2\nb: 1": ("1:4", "this [ is never closed"),
    "a:\n  x: {b: 1\nc: 1": ("2:6", "this { is never closed"),
    "a: {\n  b: 1\n  c: 2\n}": ("3:4", "a comma is missing before this"),
    "a: [1]]": ("1:7", "unexpected text after the end of a value"),
    "a: 1\n  b: 1": ("2:4", "indented further than the one above, which already has a value"),
    "a:\n  b: 1\n c: 2": ("3:2", "check the indentation"),
    "a: 1\n- b": ("2:1", "check the indentation"),
    "- a\nb: 1": ("2:1", "check the indentation"),
    "a:\n\tb: 1": ("2:1", "a tab, but YAML allows only spaces"),
    "a: 1\nfoo\nb: 2": ("2:1", "the key must be followed by a colon and a space"),
    "a: 1\nfoo:1\nb: 2": ("2:1", "the key must be followed by a colon and a space"),
    "a: 1\n<<<<<<< HEAD\nb: 2\n=======\nb: 3": ("2:1", "an unresolved merge conflict"),
    "a: | text\n b": ("1:4", "the text after | must start on a new line"),
    "a: - b": ("1:4", "a list must start on a new line"),
    "--- b: 2": ("1:6", "--- must be on its own line"),
    "[a]\nb = 1": ("2:1", "KEY=VALUE, as in a .env, INI or TOML file"),
    "{{ if x }}\na: 1": ("2:", "another document must start with a --- line"),
    "name: {{ x }}": ("1:8", "if this is a template, render it first"),
    "a: 1\nname:\xa0web\nb: 2": (
        "2:6",
        "U+00A0 (no-break space) instead of a plain colon or space",
    ),
    "name:\xa0web\nb: 2": ("1:6", "U+00A0 (no-break space) instead of a plain colon or space"),
    "a: 1\nname\uff1a web\nb: 2": ("2:5", "U+FF1A (fullwidth colon) instead of a plain colon"),
    "```yaml\na: 1\n```": ("1:1", "a Markdown code fence: remove it"),
    "a: 1\nb: {{ .x }}:{{ .y }}": ("2:4", "a template placeholder: render the template first"),
    "{% if x %}\na: 1": ("1:1", "a template placeholder: render the template first"),
    "<html>\n<title>a: b</title>": ("2:1", "HTML or XML instead of YAML"),
    "a: \x07": ("1:4", "U+0007"),
    "kind: job\nkind: job": ("2:1", "separate documents with a --- line"),
}


@pytest.mark.parametrize("parser", dict.fromkeys((yaml.SafeLoader, yaml_text._PARSER)))
@pytest.mark.parametrize("text", TEXTS)
def test_syntax_error_has_position_and_advice(
    monkeypatch: pytest.MonkeyPatch, text: str, parser: object
) -> None:
    monkeypatch.setattr(yaml_text, "_PARSER", parser)
    with pytest.raises(ConfigError) as caught:
        list(parse_values(text + "\n", name="f"))
    place, expected = TEXTS[text] or ("1:4", "needs quotes")
    assert str(caught.value).startswith(f"f:{place}") and expected in str(caught.value)


def test_duplicate_block_does_not_suggest_a_document_separator() -> None:
    """server.yaml has only one document."""
    with pytest.raises(ConfigError) as caught:
        list(parse_values("backup: {a: 1}\nbackup: {b: 1}\n", name="f"))
    assert str(caught.value) == "f:2:1: backup: duplicate key, first in line 1"
