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

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.forked import run_command
from tests.harness.polling import wait

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
DEADLINE_S = 120.0


def ask(method: str, url: str, body: str | None = None, **headers: str) -> tuple[int, Any]:
    """Status and answer; tried again while the service starts or has no quorum."""
    data = None if body is None else body.encode()
    headers["Content-Type"] = "application/json"
    request = Request(url, data, headers, method=method)

    def answered() -> tuple[int, Any] | None:
        try:
            with urlopen(request, timeout=10) as answer:
                return answer.status, json.load(answer)
        except HTTPError as error:
            if error.code not in (503, 504):  # what is asked here may be done twice
                return error.code, json.load(error)
        except URLError:
            pass
        return None

    return wait(answered)


def wait_for_text(file: Path) -> str:
    return wait(lambda: file.read_text() if file.exists() else None)


@contextmanager
def running(
    folder: Path, *command: object, **environment: str
) -> Iterator[subprocess.Popen[bytes]]:
    """A service until the end of the block; SIGTERM must end it in order, unless it was killed."""
    log = folder / f"{environment.get('N', 'service')}.log"
    with log.open("a") as told:
        process = subprocess.Popen(
            [sys.executable, *map(str, command)],
            cwd=folder,
            env={**os.environ, **environment, "PWD": str(folder)},
            stdout=told,
            stderr=told,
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


def test_feature_flags_come_back_from_a_snapshot(tmp_path: Path) -> None:
    """Three processes; written on one, read, watched and refused on others, saved, restored."""
    folder = tmp_path / "flags"
    shutil.copytree(EXAMPLES / "feature_flags", folder)
    generate_key_file(folder / "flags.key")
    ports = find_free_ports(6)
    config = (folder / "node.yaml").read_text().replace("127.0.0.1:72${N}1", "127.0.0.1:${RAFT}")
    for number, port in enumerate(ports[:3], 1):
        config = config.replace(f"127.0.0.1:72{number}1", f"127.0.0.1:{port}")
    (folder / "node.yaml").write_text(config)
    one, two, three = (f"http://127.0.0.1:{port}" for port in ports[3:])

    def service(number: int) -> Any:
        raft, http = ports[number - 1], ports[number + 2]
        return running(folder, "service.py", http, N=str(number), RAFT=str(raft))

    with ExitStack() as services:
        for number in (1, 2, 3):
            services.enter_context(service(number))
        assert ask("PUT", f"{one}/flags/dark-mode", "50")[0] == 200
        for url in (one, two, three):
            assert ask("GET", f"{url}/flags")[1]["dark-mode"]["percent"] == 50
        told = re.findall(r'\?user=(\w+)"\n(.+)', (folder / "README.md").read_text())
        shown = {user: ask("GET", f"{three}/flags/dark-mode?user={user}")[1] for user, _ in told}
        assert shown == {user: json.loads(answer) for user, answer in told}
        assert {answer["on"] for answer in shown.values()} == {True, False}
        users = [ask("GET", f"{one}/flags/dark-mode?user={user}")[1]["on"] for user in range(40)]
        assert 8 < sum(users) < 32
        status, refused = ask("PUT", f"{two}/flags/dark-mode", "150")
        assert (status, refused["error"][:14]) == (422, "flag dark-mode")
        assert ask("PUT", f"{two}/flags/dark-mode", "what")[0] == 400
        assert "snapshot saved" in heroctl(folder, "snapshot", "save", "flags.tar.gz")
        with urlopen(f"{three}/changes", timeout=DEADLINE_S) as changes:
            assert ask("DELETE", f"{one}/flags/dark-mode")[0] == 200
            assert changes.readline() == b"event: delete\n"
            assert ask("GET", f"{two}/flags") == (200, {})
            services.close()  # also with somebody who still watches

    restore = ("--data-dir", "data/node-1", "--key-file", "flags.key", "--yes")
    told = heroctl(
        folder, "snapshot", "restore", "flags.tar.gz", *restore, "--confirm-cluster", "flags"
    )
    assert "no safety copy" not in told  # a node that was closed can be read without the service
    with service(1):
        assert ask("GET", f"{one}/flags")[1]["dark-mode"]["percent"] == 50
        with service(2), service(3):
            assert ask("PUT", f"{three}/flags/beta", "10")[0] == 200
            assert set(ask("GET", f"{two}/flags")[1]) == {"beta", "dark-mode"}


def test_a_fastapi_service_has_a_node(tmp_path: Path) -> None:
    """Writes from coroutines, reads from threads, errors with their status; SIGTERM closes the
    node, whose folder is free again and complete."""
    (port,) = find_free_ports(1)
    app = ("-m", "uvicorn", "--app-dir", EXAMPLES / "fastapi_service", "app:app", "--port", port)
    url = f"http://127.0.0.1:{port}/jobs"
    with running(tmp_path, *app):
        assert ask("PUT", f"{url}/web", '{"replicas": 3}') == (200, {"revision": 1})
        assert ask("GET", f"{url}/web")[1]["spec"] == {"replicas": 3}
        assert ask("GET", f"{url}/other")[0] == 404
    with ControlPlane.open(data_dir=tmp_path / "state") as plane:
        assert plane.jobs.get("web").spec == {"replicas": 3}


def test_an_embedded_node_is_reached_over_http(tmp_path: Path) -> None:
    """The configuration, the service and the call of docs/how-to/embedding.md, on another port."""
    page = (ROOT / "docs/how-to/embedding.md").read_text()
    port, raft = find_free_ports(2)
    section = page.split("\n## Over HTTP\n")[1].split("\n## ")[0].replace("7100", str(port))
    config, service, call = re.findall(r"^```\w+\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    (tmp_path / "server.yaml").write_text(f'{config}raft: {{listen: "127.0.0.1:{raft}"}}\n')
    (tmp_path / "service.py").write_text(service)
    (method, body, url, answer), *_ = re.findall(
        r"-X (\w+) .*? -d '(.*?)' (\S+)\n(.*)", call, re.DOTALL
    )
    revisions = []
    for _ in range(2):  # the token of the first start opens the second one, too
        with running(tmp_path, "service.py"):
            assert ask("GET", url)[0] == 401
            token = wait_for_text(tmp_path / "token")
            status, written = ask(method, url, body, Authorization=f"Bearer {token}")
            assert status == 200
            revisions.append(written["revision"])
    assert revisions[0] == json.loads(answer)["revision"] < revisions[1]


def test_a_nightly_job_goes_on_in_another_process(tmp_path: Path) -> None:
    """Three processes have it, and one runs it; that one is killed in the middle, and another one
    writes the rest. Every invoice is there once."""
    folder = tmp_path / "invoices"
    shutil.copytree(EXAMPLES / "nightly_job", folder)
    generate_key_file(folder / "invoices.key")
    ports = find_free_ports(6)
    config = (folder / "node.yaml").read_text().replace("127.0.0.1:73${N}1", "127.0.0.1:${RAFT}")
    for number, port in enumerate(ports[:3], 1):
        config = config.replace(f"127.0.0.1:73{number}1", f"127.0.0.1:{port}")
    (folder / "node.yaml").write_text(config)
    urls = [f"http://127.0.0.1:{port}/invoices" for port in ports[3:]]

    def service(number: int) -> Any:
        raft, http = ports[number], ports[number + 3]
        names = {"N": str(number + 1), "RAFT": str(raft), "SECONDS_EACH": "0.5"}
        return running(folder, "-m", "uvicorn", "app:app", "--port", http, **names)

    with ExitStack() as services:
        processes = [services.enter_context(service(number)) for number in range(3)]

        def begun() -> Any:  # 404: no process has had it yet
            status, told = ask("POST", urls[0])
            return told if status != 404 else None

        answer = wait(begun)
        pids = [f"node-{number}, pid {each.pid}" for number, each in enumerate(processes, 1)]
        one = pids.index(answer["process"])
        url = urls[one - 1]
        wait(lambda: ask("GET", url)[1])
        processes[one].kill()
        processes[one].wait()
        wait(lambda: len(ask("GET", url)[1]) == 6)
        written = ask("GET", url)[1]
        assert {name.rpartition("/")[0] for name in written} == {next(iter(written))[:-4]}
        assert len({*written.values()}) == 2
        told = heroctl(folder, "task", "history", "invoices", "-o", "json", node=(one + 1) % 3 + 1)
        last, first = json.loads(told)
        assert (last["attempt"], last["by"], first["state"]) == (2, "operator", "lost")
