"""The example services, run as their README says."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

import pytest

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.node.control_plane import ControlPlane
from tests.harness.forked import run_command
from tests.harness.paths import ROOT
from tests.harness.polling import wait

pytestmark = pytest.mark.slow

EXAMPLES = ROOT / "examples"
DEADLINE_S = 120.0


def send_request(method: str, url: str, body: str | None = None, **headers: str) -> tuple[int, Any]:
    """Return the status and body, retrying while the service starts or lacks a quorum."""
    data = None if body is None else body.encode()
    headers["Content-Type"] = "application/json"
    request = Request(url, data, headers, method=method)

    def try_request() -> tuple[int, Any] | None:
        try:
            with urlopen(request, timeout=10) as response:
                return response.status, json.load(response)
        except HTTPError as error:
            if error.code not in (503, 504):  # These requests are safe to repeat.
                return error.code, json.load(error)
        except URLError:
            pass
        return None

    return wait(try_request)


def wait_for_text(file: Path) -> str:
    return wait(lambda: file.read_text() if file.exists() else None)


@contextmanager
def run_service(
    folder: Path, *command: object, **environment: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a service for the block. Unless it was killed, SIGTERM must stop it cleanly."""
    log = folder / f"{environment.get('N', 'service')}.log"
    with log.open("a") as output:
        process = subprocess.Popen(
            [sys.executable, *map(str, command)],
            cwd=folder,
            env={**os.environ, **environment, "PWD": str(folder)},
            stdout=output,
            stderr=output,
        )
    try:
        yield process
        if process.poll() != -signal.SIGKILL:
            process.send_signal(signal.SIGTERM)
            ended = process.wait(DEADLINE_S)
            assert ended in (0, -signal.SIGTERM), log.read_text()  # uvicorn repeats the signal
        assert "Traceback" not in log.read_text()
    finally:
        process.kill()
        process.wait()


def heroctl(folder: Path, *arguments: str, node: int = 1) -> str:
    environment = {**os.environ, "HEROCTL_DATA_DIR": str(folder / "data" / f"node-{node}")}
    done = run_command(*arguments, cwd=folder, env=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout


def replace_peers(program: Path, ports: list[int]) -> None:
    """Make an example use free ports for Raft."""
    peers = [f"127.0.0.1:{port}" for port in ports]
    text, count = re.subn(r"(?m)^PEERS = .*", f"PEERS = {peers}", program.read_text())
    assert count == 1
    program.write_text(text)


def test_feature_flags_replicate_and_restore_from_snapshot(tmp_path: Path) -> None:
    folder = tmp_path / "flags"
    shutil.copytree(EXAMPLES / "feature_flags", folder)
    generate_key_file(folder / "flags.key")
    ports = find_free_ports(6)
    replace_peers(folder / "service.py", ports[:3])
    one, two, three = (f"http://127.0.0.1:{port}" for port in ports[3:])

    def service(number: int) -> Any:
        return run_service(folder, "service.py", ports[number + 2], N=str(number))

    with ExitStack() as services:
        for number in (1, 2, 3):
            services.enter_context(service(number))
        assert send_request("PUT", f"{one}/flags/dark-mode", "50")[0] == 200
        for url in (one, two, three):
            assert send_request("GET", f"{url}/flags")[1]["dark-mode"]["percent"] == 50
        output = re.findall(r'\?user=(\w+)"\n(.+)', (folder / "README.md").read_text())
        shown = {
            user: send_request("GET", f"{three}/flags/dark-mode?user={user}")[1]
            for user, _ in output
        }
        assert shown == {user: json.loads(response) for user, response in output}
        assert {response["on"] for response in shown.values()} == {True, False}
        users = [
            send_request("GET", f"{one}/flags/dark-mode?user={user}")[1]["on"] for user in range(40)
        ]
        assert 8 < sum(users) < 32
        status, refused = send_request("PUT", f"{two}/flags/dark-mode", "150")
        assert (status, refused["error"][:14]) == (422, "flag dark-mode")
        assert send_request("PUT", f"{two}/flags/dark-mode", "what")[0] == 400
        assert "snapshot saved" in heroctl(folder, "snapshot", "save", "flags.tar.gz")
        with urlopen(f"{three}/changes", timeout=DEADLINE_S) as changes:
            assert send_request("DELETE", f"{one}/flags/dark-mode")[0] == 200
            assert changes.readline() == b"event: delete\n"
            cursor = changes.readline().decode().split()[1]
            assert send_request("PUT", f"{one}/flags/missed", "10")[0] == 200
            resuming = Request(f"{three}/changes", headers={"Last-Event-ID": cursor})
            with urlopen(resuming, timeout=DEADLINE_S) as resumed:
                assert resumed.readline() == b"event: put\n"
            assert send_request("DELETE", f"{one}/flags/missed")[0] == 200
            assert send_request("GET", f"{two}/flags") == (200, {})
            services.close()  # This must work while a client is still watching.

    restore = ("--data-dir", "data/node-1", "--key-file", "flags.key", "--yes")
    output = heroctl(
        folder, "snapshot", "restore", "flags.tar.gz", *restore, "--confirm-cluster", "heroctl"
    )
    assert "no safety copy" not in output  # A cleanly closed node is readable without the service.
    with service(1):
        assert send_request("GET", f"{one}/flags")[1]["dark-mode"]["percent"] == 50
        with service(2), service(3):
            assert send_request("PUT", f"{three}/flags/beta", "10")[0] == 200
            assert set(send_request("GET", f"{two}/flags")[1]) == {"beta", "dark-mode"}


def test_fastapi_service_serves_and_closes_its_node(tmp_path: Path) -> None:
    (port,) = find_free_ports(1)
    app = ("-m", "uvicorn", "--app-dir", EXAMPLES / "fastapi_service", "app:app", "--port", port)
    url = f"http://127.0.0.1:{port}/jobs"
    with run_service(tmp_path, *app):
        assert send_request("PUT", f"{url}/web", '{"replicas": 3}') == (200, {"revision": 1})
        assert send_request("GET", f"{url}/web")[1]["spec"] == {"replicas": 3}
        assert send_request("GET", f"{url}/other")[0] == 404
    with ControlPlane.open(data_dir=tmp_path / "state") as plane:
        assert plane.jobs.get("web").spec == {"replicas": 3}


def test_embedded_node_serves_http_as_documented(tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/embedding.md").read_text()
    port, raft = find_free_ports(2)
    section = page.split("\n## Over HTTP\n")[1].split("\n## ")[0].replace("7100", str(port))
    config, service, call = re.findall(r"^```\w+\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    (tmp_path / "server.yaml").write_text(f'{config}raft: {{listen: "127.0.0.1:{raft}"}}\n')
    (tmp_path / "service.py").write_text(service)
    (method, body, url, response), *_ = re.findall(
        r"-X (\w+) .*? -d '(.*?)' (\S+)\n(.*)", call, re.DOTALL
    )
    revisions = []
    for _ in range(2):  # The first start's token also works after a restart.
        with run_service(tmp_path, "service.py"):
            assert send_request("GET", url)[0] == 401
            token = wait_for_text(tmp_path / "token")
            status, written = send_request(method, url, body, Authorization=f"Bearer {token}")
            assert status == 200
            revisions.append(written["revision"])
    assert revisions[0] == json.loads(response)["revision"] < revisions[1]


def test_tutorial_service_finishes_its_run_on_sigterm(tmp_path: Path) -> None:
    page = (ROOT / "docs/tutorials/embedding.md").read_text()
    program = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)[0]
    terminate = "os.kill(os.getpid(), signal.SIGTERM); wait(lambda: cp._is_closing); print("
    program = program.replace("print(", terminate).replace('"0 3 * * *"', "at=datetime.now(UTC)")
    imports = "import os, signal; from datetime import *; from tests.harness.polling import wait\n"
    command = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-c", imports + program]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=DEADLINE_S)
    assert (done.returncode, done.stdout) == (-signal.SIGTERM, b"Hi\n"), done.stderr
    with ControlPlane.open(data_dir=tmp_path / "state") as plane:
        assert [run.state for run in plane.tasks.get("greet").runs] == ["done"]


def test_nightly_job_finishes_its_run_on_sigterm(tmp_path: Path) -> None:
    folder = shutil.copytree(EXAMPLES / "nightly_job", tmp_path / "invoices")
    generate_key_file(folder / "invoices.key")
    ports = find_free_ports(6)
    replace_peers(folder / "app.py", ports[:3])
    with ExitStack() as services:
        urls = {}
        for number, port in enumerate(ports[3:], 1):
            app = ("-m", "uvicorn", "app:app", "--port", port)
            service = run_service(folder, *app, N=str(number), SECONDS_EACH="0.3")
            urls[services.enter_context(service)] = url = f"http://127.0.0.1:{port}/invoices"
        name = wait(lambda: send_request("POST", url)[1].get("process"))
        [holder] = [process for process in urls if name.endswith(f"pid {process.pid}")]
        wait(lambda: send_request("GET", url)[1])
        holder.terminate()
        holder.wait(DEADLINE_S)
        del urls[holder]
        writers = send_request("GET", urls.popitem()[1])[1]
        assert list(writers.values()) == [name.partition(",")[0]] * 6


@pytest.mark.long
def test_nightly_job_resumes_in_another_process_after_kill(tmp_path: Path) -> None:
    folder = tmp_path / "invoices"
    shutil.copytree(EXAMPLES / "nightly_job", folder)
    generate_key_file(folder / "invoices.key")
    ports = find_free_ports(6)
    replace_peers(folder / "app.py", ports[:3])
    urls = [f"http://127.0.0.1:{port}/invoices" for port in ports[3:]]

    def service(number: int) -> Any:
        http = ports[number + 3]
        names = {"N": str(number + 1), "SECONDS_EACH": "0.5"}
        return run_service(folder, "-m", "uvicorn", "app:app", "--port", http, **names)

    with ExitStack() as services:
        processes = [services.enter_context(service(number)) for number in range(3)]

        def try_start_job() -> Any:  # A 404 means that no process holds the task yet.
            status, output = send_request("POST", urls[0])
            return output if status != 404 else None

        response = wait(try_start_job)
        pids = [f"node-{number}, pid {item.pid}" for number, item in enumerate(processes, 1)]
        one = pids.index(response["process"])
        url = urls[one - 1]
        wait(lambda: send_request("GET", url)[1])
        processes[one].kill()
        processes[one].wait()
        wait(lambda: len(send_request("GET", url)[1]) == 6)
        written = send_request("GET", url)[1]
        assert {name.rpartition("/")[0] for name in written} == {next(iter(written))[:-4]}
        assert len({*written.values()}) == 2
        output = heroctl(
            folder, "task", "history", "invoices", "-o", "json", node=(one + 1) % 3 + 1
        )
        last, first = json.loads(output)
        assert (last["attempt"], last["by"], first["state"]) == (2, "operator", "lost")
