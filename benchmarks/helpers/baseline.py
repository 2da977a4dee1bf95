"""The latest release as a baseline, measured in the same run as this checkout.

The release is built as users get it, as a compiled wheel with bytecode. Its processes import this
checkout's benchmarks and the release's own library, so each version uses its own client.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, TypeVar

from tests.harness.checkouts import ROOT, run
from tests.harness.releases import LATEST, RELEASES, unpack_release

T = TypeVar("T")
Environment = dict[str, str]
BASELINE_ROUNDS: Final = 5


def add_baseline_argument(parser: argparse.ArgumentParser) -> None:
    """Declare `--baseline`. The benchmarks use private names, so older releases do not work."""
    versions = [version for version, archive in RELEASES.items() if archive == LATEST]
    parser.add_argument("--baseline", choices=versions, help="also measure this release")


@contextmanager
def install_baseline(version: str | None) -> Iterator[Environment | None]:
    """Yield the environment variables with which Python imports a release, or None without one."""
    if version is None:
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        source = Path(directory, "source")
        installed = Path(directory, "installed")
        unpack_release(RELEASES[version], source)
        uv = Path(sys.executable).with_name("uv")
        options = ("--quiet", "--no-deps", "--compile-bytecode", "--python", sys.executable)
        run(uv, "pip", "install", *options, "--target", installed, source, cwd=source)
        path = os.pathsep.join([str(installed), str(ROOT)])
        yield {**os.environ, "PYTHONPATH": path, "PYTHONSAFEPATH": "1"}


def order_for_round(sides: Sequence[T], number: int) -> Sequence[T]:
    """Return `sides`, reversed in every other round, so that neither always runs first."""
    return sides[::-1] if number % 2 else sides
