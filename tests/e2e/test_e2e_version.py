"""Builds can be told apart: a release, and every commit after it."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from packaging.version import Version

from heroctl_core.version import RELEASE
from tests.harness.checkouts import commit, install_pure, make_checkout, run


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A repository whose only commit is the release."""
    return make_checkout(tmp_path / "checkout")


def installed(checkout: Path, target: Path) -> str:
    """The version that `heroctl version` prints after an install of this checkout."""
    install_pure(checkout, target)
    where = f"import sys; sys.path.insert(0, {str(target)!r})"
    show = f"{where}; from heroctl_cli.main import main; main(['version'])"
    return run(sys.executable, "-P", "-c", show, cwd=target).splitlines()[0].split()[1]


def test_each_build_after_a_release_has_a_version_of_its_own(
    checkout: Path, tmp_path: Path
) -> None:
    """It names its commit, and sorts behind the release and before the next one."""
    assert installed(checkout, tmp_path / "release") == RELEASE
    name = commit(checkout, "Change something")
    later = installed(checkout, tmp_path / "later")
    major, minor, patch = Version(RELEASE).release
    assert later == f"{major}.{minor}.{patch + 1}.dev1+g{name}"
    assert Version(RELEASE) < Version(later) < Version(f"{major}.{minor}.{patch + 1}")
