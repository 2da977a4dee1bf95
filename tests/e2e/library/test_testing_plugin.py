"""Run the tests of the examples, which use the fixtures of `heroctl_core.testing`."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core.testing import LocalCluster
from tests.harness.paths import ROOT

pytestmark = pytest.mark.slow

EXAMPLES = sorted(path.parent.name for path in ROOT.glob("examples/*/test_*.py"))


def run_pytest(directory: Path) -> None:
    """Run pytest as a user would, without the plugins of our own environment."""
    command = [
        "env",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1",
        sys.executable,
        "-m",
        "pytest",
        "--tb=short",
    ]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("name", EXAMPLES)
def test_example_passes_its_tests(name: str, tmp_path: Path) -> None:
    run_pytest(shutil.copytree(ROOT / "examples" / name, tmp_path / name))


def test_manual_page_passes_its_tests(tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/testing.md").read_text(encoding="utf-8")
    for name, code in re.findall(r'^```python title="(\S+)"\n(.*?)^```', page, re.S | re.M):
        (tmp_path / name).write_text(code)
    run_pytest(tmp_path)


@pytest.mark.process
def test_local_cluster_creates_a_missing_directory(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "new" / "cluster") as cluster:
        assert len(cluster.nodes) == 3


def test_importing_the_package_does_not_import_pytest() -> None:
    code = "import sys, heroctl_core.testing; assert 'pytest' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)
