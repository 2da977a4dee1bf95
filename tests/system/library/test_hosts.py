"""The files of docs/how-to/hosts.md in real uWSGI, gunicorn, uvicorn, Django and Celery."""

from __future__ import annotations

import os
import re
import signal
import textwrap
from pathlib import Path

import pytest

from tests.harness.polling import wait
from tests.harness.sites.host_site import COMMANDS, PAGE, UWSGI_WITHOUT_HOOKS, WORKERS, Host

pytestmark = pytest.mark.system


@pytest.mark.parametrize("name", COMMANDS)
def test_workers_use_the_library_and_one_runs_the_task(name: str, tmp_path: Path) -> None:
    host = Host(tmp_path)
    if name == "celery":
        host.use_celery()
    with host.run(COMMANDS[name]):
        workers = host.check_workers(1 if name == "django" else WORKERS)
        assert host.wait_for_runs() <= workers


def test_celery_workers_release_their_task_when_they_exit(tmp_path: Path) -> None:
    """They run no `atexit` handlers, so the task would pause until its lock has expired."""
    host = Host(tmp_path)
    host.use_celery()
    with host.run(COMMANDS["celery"] + " --pidfile celery.pid"):
        host.wait_for_runs()
        os.kill(int((tmp_path / "celery.pid").read_text()), signal.SIGTERM)
        wait(lambda: not (tmp_path / "celery.pid").exists())
        assert not host.client.locks.list()


def test_uwsgi_workers_notice_a_fork_without_hooks(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.append("service.py", "cp.lock('shared').release()\n")
    # Without its hooks, uWSGI leaves a worker hanging if a thread asks for the GIL during the fork.
    host.append("service.py", "import sys; sys.setswitchinterval(1000)\n")
    with host.run(UWSGI_WITHOUT_HOOKS + " --http-socket 127.0.0.1:{port}"):
        host.check_workers(WORKERS)


def test_task_follows_the_code_that_djangos_reloader_loads(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.edit("wsgi.py", "start_tasks()", "")
    host.append("project.py", "import service\nservice.start_tasks()\n")  # The parent runs it too.
    with host.run(COMMANDS["django"]):
        assert host.wait_for_runs() == host.collect("level", "30", 1)
        host.edit("service.py", "writes the invoices", "writes the reminders")
        assert host.wait_for_runs("reminders") == host.collect("level", "30", 1)


def test_django_task_closes_its_database_connection(tmp_path: Path) -> None:
    host = Host(tmp_path)
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
    host.append("project.py", f"DATABASES = {{'default': {database}}}\n")
    host.append("service.py", "from database import close_connections, connections\nused = []\n")
    host.edit("service.py", "    def invoices", "    @close_connections()\n    def invoices")
    query = """
        print("open connections:", sum(each.connection is not None for each in used))
        used.append(connections["default"])
        used[-1].cursor().execute("SELECT 1")
        print("""
    host.edit("service.py", "\n        print(", query)
    with host.run(COMMANDS["django"] + " --noreload"):
        host.wait_for_runs()
    assert set(re.findall(r"open connections: (\d+)", host.read_output())) == {"0"}


def test_task_queues_a_celery_task(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.use_celery()
    [snippet] = re.findall(r'(?s)```python\n(@cp.task\("report".*?)```', PAGE.read_text())
    host.append("tasks.py", "@app.task\ndef send_report():\n    open('report', 'w').close()\n")
    host.edit("worker.py", "import app", "import app, send_report")
    host.edit("worker.py", "    start_tasks()\n", textwrap.indent(snippet, "    "))
    with host.run(COMMANDS["celery"] + " --concurrency 1"):
        assert wait(lambda: host.client.tasks.run_and_wait("report")).state == "done"
        host.request("level")  # This also delivers the worker's own message.
        wait((tmp_path / "report").exists)
