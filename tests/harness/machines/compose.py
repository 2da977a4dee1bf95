"""The shipped compose file as conda-forge's Docker Compose reads it."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

from tests.harness.paths import ROOT

PROGRAM = ROOT / ".run" / "docker-compose" / "bin" / "docker-compose"


def resolve_project(directory: Path, **variables: str) -> dict[str, Any]:
    """Return the project in `directory` with anchors, variables and paths resolved."""
    env = {"HOME": str(directory), "DOCKER_HOST": f"unix://{directory}/no-engine.sock"}
    command = [str(PROGRAM), "config", "--format", "json"]
    done = subprocess.run(
        command, cwd=directory, env=env | variables, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    project: dict[str, Any] = json.loads(done.stdout)
    return project
