"""The sources of released versions, for tests of upgrades and mixed clusters.

They are archives, because a checkout may lack the history; see CONTRIBUTING.md.
"""

from __future__ import annotations

import sys
import tarfile
from pathlib import Path

from tests.harness.checkouts import ROOT, install_pure, run

_ARCHIVES = ROOT / "tests" / "e2e"
LATEST = _ARCHIVES / "latest_release.tar.xz"  # 0.6.0
PREVIOUS = _ARCHIVES / "previous_release.tar.xz"  # 0.5.0
FIRST = _ARCHIVES / "first_release.tar.xz"  # 0.1.0
OLDEST = _ARCHIVES / "oldest_supported.tar.xz"  # the oldest commit that can share a cluster


def install_release(archive: Path, folder: Path) -> Path:
    """Build and install a release below `folder`, and return the directory for PYTHONPATH."""
    with tarfile.open(archive) as sources:
        sources.extraction_filter = lambda member, _: member  # since 3.11.4 only
        sources.extractall(folder / "source")
    installed = folder / "installed"
    install_pure(folder / "source", installed)
    where = "import heroctl_core; print(heroctl_core.__file__)"
    found = run("env", f"PYTHONPATH={installed}", sys.executable, "-P", "-c", where, cwd=folder)
    assert found.startswith(str(installed))
    return installed
