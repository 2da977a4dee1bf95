"""Statements of the manual that can be compared with the code: names, keys and what reloads."""

from __future__ import annotations

import ast
import re
import textwrap
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
from pysyncobj import SyncObj

from heroctl_core.config import model
from heroctl_core.config.flatten import merge_reloadable
from heroctl_core.config.keys import KEYS
from heroctl_core.config.load import load_with_origins
from heroctl_core.raft.consensus import pysyncobj_adapter
from tests.harness.paths import ROOT

PACKAGE = ROOT / "heroctl_core"
PAGES = [
    ROOT / "README.md",
    ROOT / "CONTRIBUTING.md",
    ROOT / "benchmarks" / "README.md",
    *sorted((ROOT / "docs").rglob("*.md")),
]
# These look like configuration keys, but are file names or fields of an archive's manifest.
NOT_KEYS = {
    "backup.key",
    "cluster.key",
    "secrets.key",
    "node.json",
    "cluster.id",
    "raft.index",
    "raft.term",
}
each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


def read_page(name: str) -> str:
    """Return the text of a page in docs/."""
    return (ROOT / "docs" / name).read_text(encoding="utf-8")


def find_code_spans(text: str) -> list[str]:
    """Return the inline code of a text, without that in code blocks."""
    return re.findall(r"`([^`\n]+)`", re.sub(r"(?s)```.*?```", "", text))


def is_module_constant(name: str) -> bool:
    """Return whether `name` is like `raft.port.WRITE_TIMEOUT_S`, and that constant exists."""
    *module, constant = name.split(".")
    path = PACKAGE.joinpath(*module).with_suffix(".py")
    return path.exists() and f"\n{constant}:" in path.read_text(encoding="utf-8")


@each_page
def test_named_configuration_keys_exist(page: Path) -> None:
    spans = find_code_spans(page.read_text(encoding="utf-8"))
    names = {match[1] for span in spans if (match := re.match(r"(\w+(?:\.\w+)+)($|: )", span))}
    keys = {name for name in names if name.split(".")[0] in KEYS and not name.endswith(".py")}
    assert [key for key in keys - NOT_KEYS - set(KEYS) if not is_module_constant(key)] == []


@each_page
def test_named_source_files_exist(page: Path) -> None:
    spans = find_code_spans(page.read_text(encoding="utf-8"))
    paths = [span for span in spans if re.fullmatch(r"([a-z_]+/)+[a-z_0-9]+\.py", span)]
    roots = (ROOT, PACKAGE, ROOT / "heroctl_cli", ROOT / "tests")
    assert [path for path in paths if not any((root / path).exists() for root in roots)] == []


def test_engine_page_lists_exactly_the_overrides() -> None:
    section = read_page("internals/raft.md").partition("## Overrides")[2].partition("\n## ")[0]
    listed = re.findall(r"^\| `(\w+)` \|", section, re.MULTILINE)
    overrides = [name for name in vars(pysyncobj_adapter.RaftCore) if hasattr(SyncObj, name)]
    assert sorted(listed) == sorted(
        name.removeprefix("_SyncObj") for name in overrides if not name.endswith("__")
    )


def test_workarounds_name_only_private_names_that_the_engine_uses() -> None:
    rows = re.findall(r"^\| \d+ \|.*\| (.*) \|$", read_page("internals/pysyncobj.md"), re.MULTILINE)
    names = re.findall(r"(?<!\w)_\w+", " ".join(rows))
    source = Path(pysyncobj_adapter.__file__).read_text(encoding="utf-8")
    assert names and [name for name in names if name not in source] == []


def test_reference_lists_exactly_the_keys_that_need_a_restart() -> None:
    def build_config(number: int) -> model.Config:
        """Return a configuration in which every block depends on `number`."""
        path = Path(f"/{number}")
        name = f"n{number}"
        backup: Any = {field.name: (number,) for field in fields(model.Backup)}
        backup["storage"] = (model.Storage("local", name, path=path),)
        tls = model.Tls(path, path, path) if number == 1 else model.Tls(path, auto=True)
        return model.Config(
            model.Cluster(name), model.Node(name), model.Raft(election_timeout_ms=100 + number),
            model.Api(socket=path), tls, model.Secrets(path),
            model.Limits(number), model.Log(name), model.Backup(**backup),
            (model.AlertChannel("webhook", name),), {name: model.NamedCluster(name)},
            model.Drill(token_file=path),
        )  # fmt: skip

    file = build_config(2)
    result = merge_reloadable(build_config(1), file)
    ignored = [
        f"{prefix}{field.name}"
        for prefix, taken, wanted in (("", result, file), ("backup.", result.backup, file.backup))
        for field in fields(wanted)
        if field.name != "backup" and getattr(taken, field.name) != getattr(wanted, field.name)
    ]
    assert merge_reloadable(build_config(2), build_config(3)).tls == build_config(3).tls
    ignored[ignored.index("tls")] = "tls.auto"  # The line above shows that the other keys reload.
    sentence = re.search(
        r"(?s)These need a restart:(.*?)\.\s", read_page("reference/configuration.md")
    )
    assert sentence is not None and find_code_spans(sentence[1]) == ignored


def test_runbook_configuration_has_no_warning(tmp_path: Path) -> None:
    """It is the manual's example for several machines."""
    blocks = re.findall(r"(?s)```yaml\n(.*?)```", read_page("how-to/runbooks.md"))
    (block,) = (block for block in blocks if "peers:" in block)
    path = tmp_path / "server.yaml"
    path.write_text(textwrap.dedent(block), encoding="utf-8")
    path.chmod(0o600)
    loaded = load_with_origins(path)
    assert loaded.warnings == () and loaded.config.api.listen.startswith("10.")


OTHER_NAME = re.compile(
    r"(?i:\b(?:backup|secrets|cluster's|master|recovery)\s+keys?\b|\bbackup\s+kit\b)|key \w+ COPY"
)
# Only with this setting does a cluster have a backup key and a secrets key that differ.
SEPARATE_KEYS = re.compile(r"secrets\.key_file|separate secrets key")
# A paragraph ends at an empty line, a list item or a table row.
PARAGRAPH_END = re.compile(r"\n(?=\n|\s*[-|] )")


def read_messages(path: Path) -> Iterator[str]:
    """Yield a module's strings. The generated reference has the docstrings that users see."""
    source = path.read_text()
    if not OTHER_NAME.search(re.sub(r'"\n\s*f?"', "", source)):  # Parsing all modules is slow.
        return
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and node not in docstrings:
            yield str(node.value)


def uses_other_name(text: str) -> bool:
    return bool(OTHER_NAME.search(text)) and not SEPARATE_KEYS.search(text)


def test_messages_say_cluster_key_and_recovery_kit() -> None:
    assert {
        f"{path.relative_to(ROOT)}: {text}"
        for path in ROOT.glob("heroctl_*/**/*.py")
        for text in filter(uses_other_name, read_messages(path))
    } == {"heroctl_core/base/recorded_phrases.py: backup key"}  # It is in a released JSON value.


def test_manual_says_cluster_key_and_recovery_kit() -> None:
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")]
    assert not [
        f"{path.relative_to(ROOT)}: {text}"
        for path in pages
        for text in filter(uses_other_name, PARAGRAPH_END.split(path.read_text()))
    ]
