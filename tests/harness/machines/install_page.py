"""Commands of docs/how-to/install.md, so that tests run what the manual says."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.harness.paths import ROOT


def read_commands(marker: str) -> list[str]:
    """Return the commands of the only console block that contains `marker`."""
    page = (ROOT / "docs/how-to/install.md").read_text(encoding="utf-8").replace("\\\n", "")
    (block,) = (text for text in re.findall(r"(?s)```console\n(.*?)```", page) if marker in text)
    return [line[2:] for line in block.splitlines() if line.startswith("$ ")]


def prepare_deployment(tool: str, directory: Path) -> Path:
    """Run the steps that precede `tool` on a copy of the examples, and return that copy."""
    deploy = directory / "examples" / "deploy"
    shutil.copytree(ROOT / "examples" / "deploy", deploy, ignore=shutil.ignore_patterns("secrets"))
    steps = [step for step in read_commands(f"$ {tool} ") if not step.startswith(tool)]
    script = "\n".join(steps)
    env = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "AWS_ACCESS_KEY_ID": "AKIAEXAMPLE",
        "AWS_SECRET_ACCESS_KEY": "example-only",
    }
    start = directory if script.startswith("cd ") else deploy
    subprocess.run(["bash", "-euc", script], cwd=start, env=env, check=True)
    return deploy
