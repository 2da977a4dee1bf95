"""The versions of release builds and development builds."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

from heroctl_core.version import RELEASE
from tests.harness.checkouts import commit, install_pure, make_checkout, run
from tests.harness.paths import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Create a repository whose only commit is the release."""
    return make_checkout(tmp_path / "checkout")


def install_and_read_version(checkout: Path, target: Path) -> str:
    """Install the checkout, and return what `heroctl version` prints."""
    install_pure(checkout, target)
    where = f"import sys; sys.path.insert(0, {str(target)!r})"
    show = f"{where}; from heroctl_cli.main import main; main(['version'])"
    return run(sys.executable, "-P", "-c", show, cwd=target).splitlines()[0].split()[1]


def test_each_build_after_a_release_has_its_own_version(checkout: Path, tmp_path: Path) -> None:
    assert install_and_read_version(checkout, tmp_path / "release") == RELEASE
    name = commit(checkout, "Change something")
    later = install_and_read_version(checkout, tmp_path / "later")
    major, minor, patch = Version(RELEASE).release
    assert later == f"{major}.{minor}.{patch + 1}.dev1+g{name}"
    assert Version(RELEASE) < Version(later) < Version(f"{major}.{minor}.{patch + 1}")


@pytest.mark.parametrize("problem", ["git is missing", "another owner", "no commit"])
def test_checkout_that_git_cannot_read_builds_with_a_warning(problem: str, tmp_path: Path) -> None:
    """The version says that the commit is unknown, so the build is not taken for the release."""
    (tmp_path / "heroctl_core").mkdir()
    for name in ("hatch_build.py", "heroctl_core/version.py"):
        shutil.copy(ROOT / name, tmp_path / name)
    run("git", "init", "--quiet", cwd=tmp_path)
    if problem != "no commit":
        commit(tmp_path, "Release")
    changes = {
        "git is missing": {"PATH": str(tmp_path)},
        # Git's own switch for this case, which needs no second user.
        "another owner": {
            "GIT_TEST_ASSUME_DIFFERENT_OWNER": "1",
            "GIT_CONFIG_GLOBAL": os.devnull,
            "GIT_CONFIG_NOSYSTEM": "1",
        },
    }.get(problem, {})
    code = f"import os, hatch_build; os.environ.update({changes}); print(hatch_build.version())"
    uv = Path(sys.executable).with_name("uv")
    command = [uv, "run", "--quiet", "--no-project", "--with", "hatchling", "python", "-c", code]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.endswith(".dev0+unknown\n"), done.stderr
    assert done.stderr.startswith("warning: git failed")
