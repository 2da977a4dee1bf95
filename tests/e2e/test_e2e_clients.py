"""Programs beside a cluster: those of docs/how-to/clients.md and of the examples, also while every
node is restarted."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

import pytest

from heroctl_cli.cluster.local_cluster import LocalCluster, find_free_ports
from heroctl_core import Client
from heroctl_core.crypto.pki import CA_CERTIFICATE
from tests.harness.polling import wait

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
PAGE = (ROOT / "docs/how-to/clients.md").read_text("utf-8")
PROGRAMS = re.findall(r'^```python title="(.+?)"\n(.*?)^```', PAGE, re.DOTALL | re.MULTILINE)
DEADLINE_S = 60.0


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    """Three nodes over TLS, and the environment that `heroctl dev` gives."""
    with LocalCluster(tmp_path / "cluster", tls=True) as nodes:
        nodes.start()
        nodes.wait_for_all_voters()
        addresses = ",".join(f"https://{node.api}" for node in nodes.nodes.values())
        monkeypatch.setenv("HEROCTL_ADDR", addresses)
        monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(nodes.make_token()))
        monkeypatch.setenv("HEROCTL_CACERT", str(nodes.tls_dir / CA_CERTIFICATE))
        yield nodes


def printed(*command: object) -> str:
    """What a program prints."""
    words = [sys.executable, *map(str, command)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@contextmanager
def service(folder: Path, *command: str) -> Iterator[str]:
    """The address of an example service, which runs in a copy of its folder."""
    shutil.copytree(EXAMPLES / folder.name, folder)
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    words = [word.format(*address.split(":"), address=address) for word in command]
    log = folder / "log"
    with (
        log.open("w") as told,
        subprocess.Popen(
            [sys.executable, "-m", *words], cwd=folder, stdout=told, stderr=told
        ) as process,
    ):
        try:
            yield f"http://{address}"
        finally:
            process.terminate()
    assert "Traceback" not in log.read_text()


def asked(url: str, body: str | None = None) -> tuple[int, str]:
    """Status and answer, once the service is there."""
    data = None if body is None else body.encode()
    headers = {"Content-Type": "application/json"}
    request = Request(url, data, headers, method="PUT" if data else "GET")

    def answered() -> tuple[int, str] | None:
        try:
            with urlopen(request, timeout=DEADLINE_S) as answer:
                return answer.status, answer.read().decode()
        except HTTPError as error:
            return error.code, error.read().decode()
        except URLError:
            return None

    return wait(answered)


def test_programs_beside_a_cluster(cluster: LocalCluster, tmp_path: Path) -> None:
    """Those of the page print what stands there. Then a program and two web services work while
    each node is restarted, and not one error reaches their code."""
    for name, code in PROGRAMS:
        (tmp_path / name).write_text(code)
        [shown] = re.findall(rf"^\$ python3 {name}\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
        assert printed(tmp_path / name) == shown
    told = printed(EXAMPLES / "release.py", "web", "shop/web:3")
    assert re.fullmatch(r"web has shop/web:3 since revision \d+\n", told)

    with Client() as cp:
        cp.settings.put("shop/max-items", 10)
    gunicorn = service(tmp_path / "flask_settings", "gunicorn", "--bind", "{address}")
    uvicorn = service(tmp_path / "fastapi_client", "uvicorn", "app:app", "--port", "{1}")
    program = subprocess.Popen(
        [sys.executable, Path(__file__).with_name("restarted_program.py")],
        **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
        text=True,
    )
    ended = threading.Event()

    def answers(url: str, body: str | None = None) -> set[int]:
        """Every status that comes meanwhile."""
        found = set()
        while not ended.wait(0.02):
            found.add(asked(url, body)[0])
        return found

    with program, gunicorn as flask, uvicorn as fastapi, ThreadPoolExecutor() as pool:
        try:
            assert asked(f"{flask}/order/12") == (400, "at most 10 items\n")
            assert program.stdout is not None
            assert program.stdout.readline() == "begun\n"
            asking = [
                pool.submit(answers, f"{flask}/order/5"),
                pool.submit(answers, f"{fastapi}/jobs/web"),
                pool.submit(answers, f"{fastapi}/jobs/api", '{"replicas": 3}'),
            ]
            for name in cluster.nodes:
                cluster.stop(name)
                cluster.start(name)
                cluster.wait_ready(name)
            with Client() as cp:
                cp.settings.put("shop/max-items", 20)
        finally:
            ended.set()
            told, errors = program.communicate(timeout=DEADLINE_S)
        assert (program.returncode, errors) == (0, "")
        assert all(int(count) > 10 for count in told.split()), told
        assert [each.result() for each in asking] == [{200}] * 3
        served = {(200, "ordered: 12\n")}  # once all of its four workers have heard of the change
        wait(lambda: {asked(f"{flask}/order/12") for _ in range(20)} == served)
        cluster.stop()
        assert {asked(f"{flask}/order/5")[0] for _ in range(20)} == {200}
