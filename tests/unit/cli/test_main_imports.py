"""Everyday commands find the local node, and print their results, without the slow imports."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core.errors import Unreachable

pytestmark = pytest.mark.process

PROGRAM = """
import sys
from heroctl_cli.main import run
from heroctl_core.config.yaml_output import dump

print(*{run(command.split()) for command in sys.argv[1:]}, dump("é").strip())
print(*sys.modules)
"""
COMMANDS = (
    *("setting get a", "setting put a 1", "setting list", "setting delete a --yes"),
    *("secret get a", "status", "exec --settings a/ -- true"),
)
NOT_NEEDED = (
    *("yaml", "msgpack", "logging", "hashlib", "asyncio", "difflib", "shutil"),
    *("click.shell_completion", "heroctl_core.config.model", "heroctl_core.values.jobs.spec"),
)


def test_commands_load_neither_the_configuration_nor_a_yaml_parser(tmp_path: Path) -> None:
    config_file = tmp_path / "server.yaml"
    config_file.write_text(f"node:\n  data_dir: {tmp_path}\n")
    environment = {**os.environ, "HEROCTL_CONFIG": str(config_file), "HEROCTL_DATA_DIR": ""}
    command = [sys.executable, "-c", PROGRAM, *COMMANDS]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    results, loaded = done.stdout.splitlines()
    assert results == f"{Unreachable.exit_code} é"
    assert str(tmp_path / "heroctl.sock") in done.stderr
    assert not set(loaded.split()).intersection(NOT_NEEDED)
