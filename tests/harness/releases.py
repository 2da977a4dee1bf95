"""The sources of released versions, for tests of upgrades and mixed clusters.

They are archives, because a checkout may lack the history; see CONTRIBUTING.md.
"""

from __future__ import annotations

import ast
import ctypes
import os
import re
import signal
import sys
import tarfile
from pathlib import Path

from tests.harness.checkouts import install_pure, run
from tests.harness.paths import VECTORS

_ARCHIVES = VECTORS / "sources"
_VERSIONS = ("0.1.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0", "0.12.0")
RELEASES = {version: _ARCHIVES / f"release-{version}.tar.xz" for version in _VERSIONS}
# The data and clients of every release are tested, but only this one runs in mixed clusters.
LATEST = RELEASES["0.11.0"]


def read_schema(archive: Path) -> int:
    """Return the command schema of a release, without running it."""
    with tarfile.open(archive) as sources:
        module = sources.extractfile("heroctl_core/state/compatibility.py")
        assert module is not None
        table = re.search(r"^_VERSIONS: Final = (\{[^}]*\})", module.read().decode(), re.MULTILINE)
    assert table is not None
    versions: dict[int, tuple[int, int]] = ast.literal_eval(table[1])
    return versions[max(versions)][0]


def unpack_release(archive: Path, directory: Path) -> None:
    """Unpack the sources of a release into `directory`."""
    with tarfile.open(archive) as sources:
        sources.extraction_filter = lambda member, _: member  # since 3.11.4 only
        sources.extractall(directory)


def install_release(archive: Path, folder: Path) -> Path:
    """Build and install a release below `folder`, and return the directory for PYTHONPATH."""
    unpack_release(archive, folder / "source")
    installed = folder / "installed"
    install_pure(folder / "source", installed)
    where = "import heroctl_core; print(heroctl_core.__file__)"
    found = run("env", f"PYTHONPATH={installed}", sys.executable, "-P", "-c", where, cwd=folder)
    assert found.startswith(str(installed))
    return installed


def terminate_main_thread(pid: int) -> None:
    """Send SIGTERM to the main thread of a process.

    The agents and ingress writers of releases up to 0.9.0 miss a signal that another thread takes.
    """
    if sys.platform == "linux":
        assert ctypes.CDLL(None).tgkill(pid, pid, signal.SIGTERM) == 0
    else:
        os.kill(pid, signal.SIGTERM)
