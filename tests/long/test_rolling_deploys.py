"""Roll three replicas of the README's program ten times, while they write and run tasks."""

from __future__ import annotations

import itertools
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from heroctl_core import Client
from tests.harness.polling import wait
from tests.harness.readme_program import replace_once
from tests.harness.sites.readme_site import Machine, ReadmeSite, open_readme_site

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

ROLLS = 10
STOP_TIMEOUT_S = 30
INTERVAL_S = 6
# The task runs for half of each interval, so many stops meet a run.
TASK = f"""\
    from concurrent.futures import ThreadPoolExecutor
    from datetime import timedelta

    @cp.task("invoices", every=timedelta(seconds={INTERVAL_S}))
    def send_invoices(run: ActiveRun) -> None:
        due = int(run.due.timestamp())
        print(f"run {{due}} begins", flush=True)
        run.lock.lost.wait({INTERVAL_S / 2})
        with ThreadPoolExecutor() as pool:
            pool.submit(run.check).result()
            pool.submit(cp.settings.put, f"runs/{{due}}", cp._is_closing).result()
        print(f"run {{due}} ends", flush=True)
"""
PRINTED_TASK = re.compile(r"    @cp.task.*\n.*\n")


def list_runs(site: ReadmeSite, event: str) -> list[int]:
    output = "".join(member.log_file.read_text() for member in site.members)
    return sorted(map(int, re.findall(rf"run (\d+) {event}", output)))


def write_until(stopped: threading.Event, client: Client, site: ReadmeSite) -> None:
    for number in itertools.count():
        client.settings.put(f"rows/{number}", number)
        site.rows[f"rows/{number}"] = number
        if stopped.wait(0.02):
            return


def restart(member: Machine, program: str) -> None:
    """Stop a replica, start it again and wait for its readiness probe."""
    member.process.terminate()
    assert member.process.wait(STOP_TIMEOUT_S) == -signal.SIGTERM
    member.start(program)
    wait(partial(member.client.get, "/readyz"), every_s=0.1)


def test_rolling_deploys_lose_no_run_and_no_write(tmp_path: Path) -> None:
    with open_readme_site(tmp_path) as site, ThreadPoolExecutor() as pool:
        program = site.read_program()
        program = replace_once(program, PRINTED_TASK.search(program)[0], TASK)
        for member in site.members:
            member.start(program)
        site.wait_until_whole()
        stopped = threading.Event()
        history = set()
        with Client([member.client.address for member in site.members]) as client:
            writing = pool.submit(write_until, stopped, client, site)
            try:
                wait(lambda: list_runs(site, "begins"))
                for member in site.members * ROLLS:
                    restart(member, program)
                    history.update(client.tasks.get("invoices").runs)
            finally:
                stopped.set()
            writing.result()
            count = len(list_runs(site, "begins"))
            wait(lambda: len(list_runs(site, "begins")) > count)
            client.tasks.pause("invoices")
            wait(lambda: client.tasks.get("invoices").runs[0].state == "done")
            history.update(client.tasks.get("invoices").runs)
            stored = client.settings.list(prefix="runs/")
        site.wait_until_whole()
        begun = list_runs(site, "begins")
        # After a stall, one run covers several due times.
        first_due = {run.due_ms // 1000: run.first_ms // 1000 for run in history}
        covered = [time for due in begun for time in range(first_due[due], due + 1, INTERVAL_S)]
        assert covered == list(range(covered[0], begun[-1] + 1, INTERVAL_S))
        assert list_runs(site, "ends") == begun
        assert [row.name for row in stored] == [f"runs/{due}" for due in begun]
        assert {run.state for run in history} <= {"running", "done"}
        interrupted = sum(row.value for row in stored)
        assert interrupted
        print(f"{len(begun)} runs, {interrupted} of them during a stop; {len(site.rows)} writes")
