"""Tests that dependencies are pinned, documented and imported only when needed."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from importlib.metadata import version
from itertools import chain
from pathlib import Path

import pytest

from tests.harness.paths import ROOT

EMBEDDED = """
import sys
from heroctl_core import ControlPlane
with ControlPlane.open(data_dir="state") as cp:
    cp.jobs.put("web", {"image": "app:2"})
print(*{name.partition(".")[0] for name in sys.modules})
"""


def test_pysyncobj_is_pinned_to_the_tested_version() -> None:
    """The engine uses private names, which any other release may change."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert f"pysyncobj=={version('pysyncobj')}" in project["dependencies"]


def test_other_dependencies_have_no_upper_bound() -> None:
    """A cap would keep the library out of every project that uses a newer release."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    lines = chain(project["dependencies"], *project["optional-dependencies"].values())
    capped = [line for line in lines if re.search("<|[=~]=", line)]
    assert capped == [f"pysyncobj=={version('pysyncobj')}"]


def dependencies() -> list[str]:
    """Return the dependency names in the order of pyproject.toml."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return [re.split(r"[^\w-]", line)[0] for line in project["dependencies"]]


def test_manual_lists_every_dependency_in_order() -> None:
    page = (ROOT / "docs/how-to/install.md").read_text(encoding="utf-8")
    section = page.partition("## Dependencies")[2]
    assert re.findall(r"`([\w-]+)`", section) == dependencies()


@pytest.mark.process
def test_embedded_node_imports_only_three_dependencies(tmp_path: Path) -> None:
    """Each additional one slows the start of every program that embeds a node."""
    command = [sys.executable, "-c", EMBEDDED]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    modules = {"PyYAML": "yaml", "Jinja2": "jinja2", "python-dotenv": "dotenv"}
    importable = {modules.get(name, name) for name in dependencies()}
    assert importable & set(done.stdout.split()) == set(dependencies()[:3])
