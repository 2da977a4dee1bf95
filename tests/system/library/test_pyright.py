"""The programs in tests/typing pass pyright. tests/test_public_types.py checks them with mypy."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.paths import ROOT

pytestmark = pytest.mark.system


def test_programs_pass_strict_pyright(tmp_path: Path) -> None:
    """An ignore comment that is not needed is an error, so each marked line must be rejected."""
    shutil.copytree(ROOT / "tests/typing", tmp_path, dirs_exist_ok=True)
    settings = {
        "typeCheckingMode": "strict",
        "reportUnnecessaryTypeIgnoreComment": "error",
        "extraPaths": [str(ROOT)],
    }
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings))
    result = subprocess.run(
        [sys.executable, "-m", "pyright", "--pythonpath", sys.executable, "--outputjson"],
        cwd=tmp_path,
        env={**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"},  # Do not look for an update.
        capture_output=True,
        text=True,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert json.loads(result.stdout)["summary"]["filesAnalyzed"] == len([*tmp_path.glob("*.py")])
