"""Stop the programs of the README and of hosts.md as a platform does, while their task runs.

The programs are as printed, except for their addresses and the first lines of the task.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane, Task
from tests.harness.polling import wait
from tests.harness.readme_program import replace_once
from tests.harness.sites.host_site import COMMANDS, Host
from tests.harness.sites.readme_site import open_readme_site
from tests.harness.worker_nodes import find_node_processes

pytestmark = pytest.mark.system

STOP_TIMEOUT_S = 30  # This is the default of Kubernetes.
WORK_S = 2  # A server that does not wait for the run exits within this time.
NEVER = '"0 3 29 2 *"'  # The printed schedule would add a run to a test at three in the morning.
SIGNATURE = "(run: ActiveRun) -> None:\n"
# The run outlasts the start of the shutdown, and then needs a thread pool, as `upload_file` of
# boto3 does. Such a pool refuses work once the interpreter has begun to exit.
WORK = f"""\
        from concurrent.futures import ThreadPoolExecutor
        print(f"the run begins in process {{os.getpid()}}.", flush=True)
        while not cp._is_closing:
            run.lock.lost.wait(0.05)
        run.lock.lost.wait({WORK_S})
        with ThreadPoolExecutor() as pool:
            pool.submit(cp.settings.put, "uploaded", True).result()
        run.check()
        print("the run ends.", flush=True)
"""
GUNICORN = "gunicorn --bind 127.0.0.1:{port} --timeout 120 --no-control-socket"


def start_run(client: Client, read_output: Callable[[], str]) -> int:
    """Request a run, and return the id of the process in which it has begun."""
    wait(lambda: client.tasks.run("invoices", request_id="deploy"), every_s=0.1)
    return int(wait(lambda: re.search(r"begins in process (\d+)\.", read_output()))[1])


def stop_main_process(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    process.wait(STOP_TIMEOUT_S)


def deploy_readme_program(directory: Path) -> tuple[Task, str]:
    with open_readme_site(directory) as site:
        program = replace_once(site.read_program(), SIGNATURE, SIGNATURE + WORK)
        for member in site.members:
            member.start(replace_once(program, '"0 3 * * *"', NEVER))

        def read_output() -> str:
            return "".join(member.log_file.read_text() for member in site.members)

        site.wait_until_whole()
        pid = start_run(site.members[0].client, read_output)
        holder, survivor, _ = sorted(site.members, key=lambda member: member.process.pid != pid)
        stop_main_process(holder.process)
        assert holder.process.returncode == -signal.SIGTERM
        return wait(lambda: survivor.client.tasks.get("invoices")), read_output()


def deploy_server(command: str, directory: Path, workers: int = 4) -> tuple[Task, str]:
    host = Host(directory, NEVER)
    host.edit("service.py", SIGNATURE, SIGNATURE + WORK)
    if command.startswith("celery"):
        host.use_celery()
    if "--pool" in command:
        host.edit("worker.py", "worker_process_init", "worker_ready")
        host.edit("worker.py", "worker_process_shutdown", "worker_shutdown")
    if "UvicornWorker" in command:
        host.edit("asgi.py", "lifespan=lifespan", "")
    data_dir = directory / "state"
    with host.run(command) as process:
        # Some servers lose a signal that reaches a worker while it starts.
        host.collect("level", "30", workers)
        start_run(host.client, host.read_output)
        stop_main_process(process)
        for pid in (-process.pid, *find_node_processes(data_dir)):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    with wait(lambda: ControlPlane.open(data_dir=data_dir)) as cp:
        task = cp.tasks.get("invoices")
    assert task.process is None, "the next release would have to wait until the lock expires"
    return task, host.read_output()


RECIPES = {
    "script": deploy_readme_program,
    "gunicorn": partial(deploy_server, f"{GUNICORN} app:application"),
    "django": partial(deploy_server, f"{GUNICORN} wsgi:application --preload"),
    **{name: partial(deploy_server, COMMANDS[name]) for name in COMMANDS if name != "django"},
    "gunicorn-uvicorn": partial(
        deploy_server, f"{GUNICORN} asgi:app -k uvicorn.workers.UvicornWorker"
    ),
    "celery-threads": partial(deploy_server, COMMANDS["celery"] + " --pool threads", workers=1),
}
VARIANTS = [name for name in RECIPES if "-" in name]


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.long] * (name in VARIANTS)) for name in RECIPES]
)
def test_run_finishes_exactly_once_after_sigterm(name: str, tmp_path: Path) -> None:
    task, output = RECIPES[name](tmp_path)
    assert [(run.state, run.error) for run in task.runs] == [("done", None)]
    assert re.findall("the run (begins|ends)", output) == ["begins", "ends"]
