"""The latest release as a baseline, measured in the same run as this checkout.

The release is built as users get it, as a compiled wheel with bytecode. Its processes import this
checkout's benchmarks and the release's own library, so each version uses its own client.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final, TypeVar

from benchmarks.helpers.wheels import WHEELS, build_environment, ensure_installed
from tests.harness.releases import LATEST, alias_moved_modules, unpack_release

T = TypeVar("T")
Environment = dict[str, str]
BASELINE_ROUNDS: Final = 5


def add_baseline_argument(parser: argparse.ArgumentParser) -> None:
    """Declare `--baseline`."""
    parser.add_argument("--baseline", choices=[LATEST], help="also measure this release")


def install_baseline(version: str | None) -> Environment | None:
    """Return the environment variables with which Python imports a release, or None without one."""
    if version is None:
        return None
    return build_environment(ensure_release_installed(version))


def ensure_release_installed(version: str, *, is_pure: bool = False) -> Path:
    """Return a directory with the wheel of a release."""
    assert version == LATEST
    name = f"{version}-pure" if is_pure else version
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        unpack_release(Path(directory))
        installed = ensure_installed(Path(directory), WHEELS / name, is_pure=is_pure)
    alias_moved_modules(installed)
    return installed


def order_for_round(sides: Sequence[T], number: int) -> Sequence[T]:
    """Return `sides`, reversed in every other round, so that neither always runs first."""
    return sides[::-1] if number % 2 else sides
