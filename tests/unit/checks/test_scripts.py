"""How `scripts/test` and the demo's web service behave on systems other than Linux."""

from __future__ import annotations

import os
import runpy
import shutil
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.harness.paths import ROOT

pytestmark = pytest.mark.process


def test_test_script_refuses_macos_before_it_installs_anything(tmp_path: Path) -> None:
    uname = tmp_path / "uname"
    uname.write_text("#!/bin/sh\necho Darwin\n")
    uname.chmod(0o755)
    scripts = shutil.copytree(ROOT / "scripts", tmp_path / "scripts")
    # Without a usable Python, a script that misses the check cannot create an environment.
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHON": "false"}
    result = subprocess.run(
        [scripts / "test"], env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 1
    assert result.stderr.startswith("error: scripts/test needs Linux, but this system is Darwin\n")


def test_web_service_serves_until_the_demo_ends_without_proc(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as demo, monkeypatch.context() as patch:
        end_demo = Mock(side_effect=demo.communicate)
        patch.setattr("http.server.HTTPServer.handle_request", end_demo)
        patch.setattr(Path, "exists", lambda path: not path.is_relative_to("/proc"))
        os.environ.update(DEMO_PID=str(demo.pid), BIND_ADDRESS="127.0.0.1", PORT_HTTP="0")
        runpy.run_path(str(ROOT / "scripts/demo/web_server.py"), run_name="__main__")
    end_demo.assert_called_once()
