"""Access to the files that each release has stored. See `save_release.py`."""

from __future__ import annotations

import json
import os
import tarfile
from contextlib import closing
from pathlib import Path
from typing import Any

from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.state.machine import View
from tests.vectors.vector_parts import RELEASES

_SUFFIX = ".tar.xz"


def list_releases(since: str = "0.1.0") -> list[str]:
    """Return the versions that have a vector, oldest first."""
    versions = [path.name.removesuffix(_SUFFIX) for path in RELEASES.glob(f"*{_SUFFIX}")]
    return sorted((each for each in versions if _parse(each) >= _parse(since)), key=_parse)


def _parse(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]


def unpack_vector(release: str, scenario: str, directory: Path) -> dict[str, Any]:
    """Unpack the files of one scenario, and return what the release reported about them."""
    with tarfile.open(RELEASES / f"{release}{_SUFFIX}") as archive:
        archive.extraction_filter = lambda member, _: member  # since 3.11.4 only
        for member in archive:
            top, _, member.name = member.name.partition("/")
            member.uid = os.geteuid()
            member.gid = os.getegid()
            if top == scenario and member.name:
                archive.extract(member, directory)
    return dict(json.loads((directory / "expected.json").read_text(encoding="utf-8")))


def read_stored_view(data_dir: Path) -> View:
    """Return the state that a node would start with."""
    with closing(DataDirectory.open_existing(data_dir)) as opened:
        assert opened.header is not None
        generation = opened.generation_directory
        return read_stored_state(generation, opened.header, include_uncommitted=True).machine.view()
