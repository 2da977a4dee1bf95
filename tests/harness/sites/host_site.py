"""Run the files of docs/how-to/hosts.md in real uWSGI, gunicorn, uvicorn, Django and Celery.

Only `scripts/test --system` installs these programs, so this module imports none at its top.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.worker_nodes import list_started_nodes, stop_node

PAGE = ROOT / "docs/how-to/hosts.md"
FILE = re.compile(r'^```\w+ title="(\S+)"\n(.*?)^```$', re.DOTALL | re.MULTILINE)
RUN = re.compile(r"process (\d+) writes the (\w+) of (\S+ \S+)")
TIMEOUT_S = 120
WORKERS = 4

# The application, which the page leaves to the reader. Each step returns "PID RESULT".
APPLICATION = {
    "steps.py": """
import logging, os
from service import cp

def level():  # This must not call HeroCtl, which would help it to notice a fork.
    return logging.getLogger("shop").level

def work():
    name = f"secret-{os.getpid()}"
    cp.secrets.put(name, name)
    is_right = all(cp.secrets.get(name).value == name.encode() for _ in range(10))
    with cp.lock("shared", strict=True):
        os.close(os.open("inside", os.O_CREAT | os.O_EXCL))
        is_right &= cp.locks.get("shared").holder.endswith(f"pid {os.getpid()}")
        os.remove("inside")
    return is_right

def run(step):
    return f"{os.getpid()} {globals()[step]()}"
""",
    "app.py": """
import steps

def application(environ, start_response):
    start_response("200 OK", [])
    return [steps.run(environ["PATH_INFO"][1:]).encode()]
""",
    "asgi.py": """
import steps
from fastapi.responses import PlainTextResponse

@app.get("/{step}", response_class=PlainTextResponse)
async def run(step: str):
    if step == "work":
        await app.state.cp.settings.get("log-level")
    return steps.run(step)
""",
    "manage.py": """
import os
from django.core.management import execute_from_command_line
os.environ["DJANGO_SETTINGS_MODULE"] = "project"
execute_from_command_line()
""",
    "project.py": """
SECRET_KEY, DEBUG, ROOT_URLCONF, WSGI_APPLICATION = "test", True, "urls", "wsgi.application"
""",
    "urls.py": """
import steps
from django.http import HttpResponse
from django.urls import path
urlpatterns = [path("<step>", lambda request, step: HttpResponse(steps.run(step)))]
""",
    "tasks.py": """
import steps
from celery import Celery
app = Celery()
app.config_from_object("celeryconfig")
app.task(name="run")(steps.run)
""",
}
# This variant has no hook that tells Python or HeroCtl about a fork.
UWSGI_WITHOUT_HOOKS = "uwsgi --module app:application --enable-threads --processes 4"
COMMANDS = {
    "uwsgi": "uwsgi uwsgi.ini --http-socket 127.0.0.1:{port}",
    "uwsgi-lazy-apps": "uwsgi uwsgi.ini --http-socket 127.0.0.1:{port} --lazy-apps",
    "gunicorn-preload": "gunicorn app:application --bind 127.0.0.1:{port} --preload --timeout 120 "
    "--no-control-socket",
    "gunicorn-gevent": "python -m gevent.monkey --module gunicorn app:application --preload "
    "--bind 127.0.0.1:{port} --timeout 120 --no-control-socket --worker-class gevent",
    "uvicorn": "uvicorn asgi:app --workers 4 --port {port} --timeout-worker-healthcheck 120",
    "django": "python manage.py runserver 127.0.0.1:{port}",
    "celery": "celery --app worker worker --concurrency 4 --without-mingle --without-gossip",
}


class Host:
    """An application server that runs the page's files in `directory`."""

    def __init__(self, directory: Path, schedule: str = "every=timedelta(seconds=1)") -> None:
        self.directory = directory
        self.port = find_free_ports(1)[0]
        self.client = Client(f"unix:{directory}/state/heroctl.sock").within(TIMEOUT_S)
        self.request: Callable[[str], str | None] = self._send_http_request
        for name, text in (*FILE.findall(PAGE.read_text()), *APPLICATION.items()):
            self.append(name, text)
        self.edit("service.py", '"0 3 * * *"', schedule)
        self.edit("wsgi.py", "shop.settings", "project")
        self.edit("service.py", "import os\n", "import os\nfrom datetime import timedelta\n")

    def append(self, name: str, text: str) -> None:
        with (self.directory / name).open("a") as file:
            file.write(text)

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.directory / name).read_text()
        assert old in text
        (self.directory / name).write_text(text.replace(old, new))

    def read_output(self) -> str:
        return (self.directory / "output").read_text()

    def use_celery(self) -> None:
        """Send requests as Celery tasks, through a broker and a backend that are directories."""
        from celery import Celery

        (results := self.directory / "results").mkdir()
        (queue := self.directory / "queue").mkdir()
        (outbox := self.directory / "outbox").mkdir()
        folders = {"data_folder_in": str(queue), "data_folder_out": str(outbox)}
        options = {"control_folder": str(self.directory / "control"), "polling_interval": 0.05}
        config: dict[str, Any] = {
            "broker_url": "filesystem://",
            "broker_transport_options": folders | options,
            "result_backend": f"file://{results}",
            "worker_enable_remote_control": False,
            "worker_proc_alive_timeout": TIMEOUT_S,
            "worker_prefetch_multiplier": 100,
        }
        self.append("celeryconfig.py", "".join(f"{k} = {v!r}\n" for k, v in config.items()))
        app = Celery(set_as_current=False, changes=config)
        sending = threading.Lock()

        def send_task(step: str) -> str:
            with sending:  # A worker exits if it reads a message that is still being written.
                result = app.send_task("run", [step])
                for message in outbox.iterdir():
                    message.rename(queue / message.name)
            return str(result.get(TIMEOUT_S, interval=0.05))

        self.request = send_task

    def _send_http_request(self, step: str) -> str | None:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{self.port}/{step}", timeout=TIMEOUT_S) as response:
                return str(response.read().decode())
        except urllib.error.URLError as error:
            assert isinstance(error.reason, ConnectionRefusedError), error
            return None

    @contextmanager
    def run(self, command: str) -> Iterator[subprocess.Popen[bytes]]:
        program, *arguments = command.format(port=self.port).split()
        with (self.directory / "output").open("w") as output:
            process = subprocess.Popen(
                [Path(sys.executable).with_name(program), *arguments],
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        try:
            wait(lambda: process.poll() is not None or self.request("level"))
            assert process.poll() is None
            yield process
        finally:
            self.client.close()
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(self.read_output()[-5000:])
            stop_node(self.directory / "state")

    def collect(self, step: str, expected: str, count: int, *, may_lag: bool = False) -> set[int]:
        """Send concurrent requests until `count` workers have returned the expected result."""
        workers: set[int] = set()

        def send_round() -> bool:
            for response in pool.map(self.request, [step] * 2 * count):
                pid, result = str(response).split()
                assert may_lag or result == expected
                workers.update([int(pid)] if result == expected else [])
            return len(workers) == count

        with ThreadPoolExecutor(2 * count) as pool:
            wait(send_round)
        return workers

    def check_workers(self, count: int) -> set[int]:
        """Check that each worker is notified, reads its own secret and holds the lock alone."""
        workers = self.collect("level", "30", count)  # Without the setting, it is WARNING.
        self.client.settings.put("log-level", "DEBUG")
        assert self.collect("level", "10", count, may_lag=True) == workers
        assert self.collect("work", "True", count) == workers
        assert len(list_started_nodes(self.directory / "state")) == 1
        return workers

    def wait_for_runs(self, subject: str = "invoices") -> set[int]:
        """Wait for three runs, check that none was repeated, and return their processes."""

        def read_runs() -> list[tuple[str, str, str]]:
            return RUN.findall(self.read_output())

        wait(lambda: sum(run[1] == subject for run in read_runs()) >= 3)
        runs = read_runs()
        assert len({due for _, _, due in runs}) == len(runs)
        return {int(pid) for pid, written, _ in runs if written == subject}
