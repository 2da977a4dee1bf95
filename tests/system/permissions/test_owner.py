"""Changing file ownership to that of the directory, which only root can do."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.files.ownership import chown_to_match_owner, ensure_subdirectory
from tests.harness.power.machine import SERVICE_USER, create_machine

# The program first imports what it needs, because Python or the checkout may be private to root.
AS_SERVICE = f"""
import os, sys, tempfile
from heroctl_core import ControlPlane
with tempfile.TemporaryDirectory() as directory:
    for _ in range(2):
        ControlPlane.open(data_dir=directory).close()
os.setuid({SERVICE_USER})
ControlPlane.open(data_dir=sys.argv[1]).close()
"""


def test_file_swapped_for_hard_link_is_not_chowned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The directory's owner links in root's file between the check and the chown."""
    mine = tmp_path / "folder" / "mine"
    roots = tmp_path / "roots"
    mine.parent.mkdir()
    write_atomic(mine, b"")
    write_atomic(roots, b"")
    os.chown(mine.parent, 1234, 1235)
    chown = os.chown

    def swap(*where: Any, **how: Any) -> None:
        mine.unlink()
        mine.hardlink_to(roots)
        chown(*where, **how)

    monkeypatch.setattr(os, "chown", swap)
    chown_to_match_owner(mine.parent, mine.parent)
    assert roots.stat().st_uid == 0


def test_root_hands_over_only_its_own_subdirectory(tmp_path: Path) -> None:
    """An interrupted command leaves one of root's. Another user's may be deliberate."""
    os.chown(tmp_path, 1234, 1235)
    for name, owner in (("roots", 0), ("others", 4321)):
        (tmp_path / name).mkdir()
        os.chown(tmp_path / name, owner, owner)
    for name in ("new", "roots", "others"):
        ensure_subdirectory(tmp_path / name)
    owners = {path.name: path.stat().st_uid for path in tmp_path.iterdir()}
    assert owners == {"new": 1234, "roots": 1234, "others": 4321}


@pytest.mark.parametrize("pattern", ["lock", "*", "generations/*/log/*"])
def test_program_gets_the_command_that_hands_over_roots_files(pattern: str) -> None:
    with create_machine(has_service=True) as machine:
        ControlPlane.open(data_dir=machine.data_dir).close()
        chown_to_match_owner(machine.data_dir, machine.data_dir)
        for path in machine.data_dir.glob(pattern):
            os.chown(path, 0, 0)
        command = [sys.executable, "-c", AS_SERVICE, machine.data_dir]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        _, found, printed = done.stderr.partition("hint: run: sudo ")
        assert found, done.stderr
        subprocess.run(shlex.split(printed), check=True)
        subprocess.run(command, check=True)


def test_service_replaces_a_spool_that_root_has_left() -> None:
    with create_machine(has_service=True) as machine:
        ControlPlane.open(data_dir=machine.data_dir).close()
        chown_to_match_owner(machine.data_dir, machine.data_dir)
        os.chown(machine.data_dir / "spool", 0, 0)
        subprocess.run([sys.executable, "-c", AS_SERVICE, machine.data_dir], check=True)
        machine.check_service_owns_its_files()


def test_root_that_may_not_chown_runs_in_another_users_directory(tmp_path: Path) -> None:
    """A container may drop that capability."""
    (data_dir := tmp_path / "data").mkdir()
    (tmp_path / "store").mkdir()
    generate_key_file(tmp_path / "key")
    os.chown(data_dir, 1234, 1235)
    program = (
        "from heroctl_core import ControlPlane\n"
        "with ControlPlane.open(data_dir='data', key_file='key', backup='store') as plane:\n"
        "    plane.backups.run()"
    )
    command = ["setpriv", "--bounding-set=-chown", sys.executable, "-c", program]
    for _ in ("the first start", "a restart"):
        subprocess.run(command, cwd=tmp_path, check=True)
