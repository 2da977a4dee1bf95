"""As in the tutorial, `heroctl dev --agents` runs a web service as a process."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.agent.health import run_check
from tests.harness.cli.subprocesses import make_environment
from tests.harness.paths import ROOT

HEROCTL = [sys.executable, "-m", "heroctl_cli"]
# The tests do not require curl.
CURL = """import sys, urllib.request as request
print(request.build_opener(request.ProxyHandler({})).open(sys.argv[1]).read().decode())"""


def test_tutorial_service_answers_and_stops_with_the_cluster(tmp_path: Path) -> None:
    (port,) = find_free_ports(1)
    example = (ROOT / "examples" / "hello.yaml").read_text().replace("8080", str(port))
    (tmp_path / "examples").mkdir()
    (tmp_path / "examples" / "hello.yaml").write_text(example)
    page = (ROOT / "docs/tutorials/getting-started.md").read_text()
    blocks = re.findall(r"(?s)```console\n(.*?)```", page)
    *commands, answer = next(block for block in blocks if "hello.yaml" in block).splitlines()
    script = [
        f'heroctl() {{ {" ".join(HEROCTL)} "$@"; }}',
        f"curl() {{ {sys.executable} -c '{CURL}' \"$@\"; }}",
        *(command.removeprefix("$ ").replace("8080", str(port)) for command in commands),
    ]
    env = make_environment() | {"HOME": str(tmp_path), "XDG_STATE_HOME": ""}
    command = [*HEROCTL, "dev", "--agents", "--nodes", "1"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=env) as dev:
        try:
            assert dev.stdout is not None and any("heroctl status" in line for line in dev.stdout)
            result = subprocess.run(
                ["sh", "-ec", "\n".join(script)],
                cwd=tmp_path,
                env=env,
                capture_output=True,
                text=True,
            )
        finally:
            dev.terminate()
    assert result.returncode == 0, result.stderr
    assert answer in result.stdout.splitlines()
    assert dev.returncode == 0
    assert run_check("127.0.0.1", port, None) == "connection refused"
