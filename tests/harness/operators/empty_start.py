"""Run the commands that an empty node prints beside its backups, as an operator's shell would."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path


def run_printed_restore(hint: str, cluster: str) -> None:
    """Run the commands that restore the backups, and confirm the first as a script would."""
    found = re.search(r"permanently gone, [^:]*: ([^;]+)", hint)
    assert found, hint
    restore, *further = found[1].split(", then ")
    for command in (f"{restore} --yes --confirm-cluster {cluster}", *further):
        _run_in_shell(command)


def run_printed_fresh_start(hint: str) -> None:
    """Run the command that sets the backups aside."""
    _, found, command = hint.partition("start empty instead, run: ")
    assert found, hint
    _run_in_shell(command)


def _run_in_shell(command: str) -> None:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(
        ["/bin/sh", "-c", command],
        cwd="/",  # A printed command must not depend on the node's working directory.
        env=os.environ | {"PATH": path},
        input="",
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
