"""The client programs of the manual and the examples, also during a rolling restart."""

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

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.pki import CA_CERTIFICATE
from tests.harness.forked import ForkedCluster
from tests.harness.paths import PROGRAMS, ROOT
from tests.harness.polling import wait

pytestmark = pytest.mark.slow

EXAMPLES = ROOT / "examples"
PAGE = (ROOT / "docs/how-to/clients.md").read_text("utf-8")
PAGE_PROGRAMS = re.findall(r'^```python title="(.+?)"\n(.*?)^```', PAGE, re.DOTALL | re.MULTILINE)
DEADLINE_S = 60.0


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    """Run three nodes with TLS, and set the environment as `heroctl dev` does."""
    with ForkedCluster(tmp_path / "cluster", tls=True, blocks={"log": {"requests": True}}) as nodes:
        nodes.start()
        nodes.wait_for_all_voters()
        addresses = ",".join(f"https://{node.api}" for node in nodes.nodes.values())
        monkeypatch.setenv("HEROCTL_ADDR", addresses)
        monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(nodes.make_token()))
        monkeypatch.setenv("HEROCTL_CACERT", str(nodes.tls_dir / CA_CERTIFICATE))
        yield nodes


def run_program(*command: object) -> str:
    """Run a Python program and return its output."""
    arguments = [sys.executable, *map(str, command)]
    done = subprocess.run(
        arguments, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@contextmanager
def run_service(folder: Path, *command: str) -> Iterator[str]:
    """Run an example service in a copy of its directory, and yield its URL."""
    shutil.copytree(EXAMPLES / folder.name, folder)
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    arguments = [word.format(*address.split(":"), address=address) for word in command]
    log = folder / "log"
    with (
        log.open("w") as output,
        subprocess.Popen(
            [sys.executable, "-m", *arguments], cwd=folder, stdout=output, stderr=output
        ) as process,
    ):
        try:
            yield f"http://{address}"
        finally:
            process.terminate()
    assert "Traceback" not in log.read_text()


def send_request(url: str, body: str | None = None) -> tuple[int, str]:
    """Return the status and body of a request, once the service is up."""
    data = None if body is None else body.encode()
    headers = {"Content-Type": "application/json"}
    request = Request(url, data, headers, method="PUT" if data else "GET")

    def answered() -> tuple[int, str] | None:
        try:
            with urlopen(request, timeout=DEADLINE_S) as response:
                return response.status, response.read().decode()
        except HTTPError as error:
            return error.code, error.read().decode()
        except URLError:
            return None

    return wait(answered)


def count_batches(cluster: LocalCluster) -> int:
    """Return the number of batches of writes that the nodes have logged."""
    return sum(node.log_file.read_text().count("/v1/batch") for node in cluster.nodes.values())


def test_client_programs_see_no_error_during_rolling_restart(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    """The manual's programs also print exactly what the manual shows."""
    for name, code in PAGE_PROGRAMS:
        (tmp_path / name).write_text(code)
        [shown] = re.findall(rf"^\$ python3 {name}\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
        assert run_program(tmp_path / name) == shown
    output = run_program(EXAMPLES / "release.py", "web", "shop/web:3")
    assert re.fullmatch(r"web has shop/web:3 since revision \d+\n", output)

    with Client() as cp:
        cp.settings.put("shop/max-items", 10)
    gunicorn = run_service(tmp_path / "flask_settings", "gunicorn", "--bind", "{address}")
    uvicorn = run_service(tmp_path / "fastapi_client", "uvicorn", "app:app", "--port", "{1}")
    program = subprocess.Popen(
        [sys.executable, PROGRAMS / "restarted_program.py"],
        **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
        text=True,
    )
    ended = threading.Event()

    def collect_statuses(url: str, body: str | None = None) -> set[int]:
        """Send requests until the end, and return the statuses seen."""
        found = set()
        while not ended.wait(0.02):
            found.add(send_request(url, body)[0])
        return found

    with program, gunicorn as flask, uvicorn as fastapi, ThreadPoolExecutor() as pool:
        try:
            assert send_request(f"{flask}/order/12") == (400, "at most 10 items\n")
            assert program.stdout is not None
            assert program.stdout.readline() == "begun\n"
            asking = [
                pool.submit(collect_statuses, f"{flask}/order/5"),
                pool.submit(collect_statuses, f"{fastapi}/jobs/web"),
                pool.submit(collect_statuses, f"{fastapi}/jobs/api", '{"replicas": 3}'),
            ]
            for name in cluster.nodes:
                before = count_batches(cluster)
                cluster.stop(name)
                cluster.start(name)
                cluster.wait_ready(name)
                wait(lambda before=before: count_batches(cluster) > before)
            with Client() as cp:
                cp.settings.put("shop/max-items", 20)
        finally:
            ended.set()
            output, errors = program.communicate(timeout=DEADLINE_S)
        assert (program.returncode, errors) == (0, "")
        assert all(int(count) > 10 for count in output.split()), output
        assert [item.result() for item in asking] == [{200}] * 3
        served = {(200, "ordered: 12\n")}  # All four workers must receive the change.
        wait(lambda: {send_request(f"{flask}/order/12") for _ in range(20)} == served)
        cluster.stop()
        assert {send_request(f"{flask}/order/5")[0] for _ in range(20)} == {200}
