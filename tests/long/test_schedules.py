"""examples/schedules runs 5,000 schedules although its dispatcher and the leader are killed."""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from heroctl_core import Client
from tests.harness.forked import ForkedCluster
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait

APP = [sys.executable, str(ROOT / "examples/schedules/app.py")]
COUNT = 5000
DUE = {"cron": "0 3 29 2 *", "zone": "Europe/Berlin", "due": 1000}


def store_schedules(cp: Client) -> None:
    subprocess.run([*APP, "later", "0 3 29 2 *"], check=True)
    cp.settings.put("schedules/malformed", "tomorrow")
    for start in range(0, COUNT, 50):
        numbers = range(start, start + 50)
        cp.transaction([cp.settings.put_command(f"schedules/user-{n}", DUE) for n in numbers])


def test_no_schedule_is_lost_in_a_failover(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    dispatchers: dict[Path, subprocess.Popen[bytes]] = {}

    def read_calls() -> list[str]:
        return [line for path in dispatchers for line in path.read_text().splitlines()]

    with ForkedCluster(tmp_path / "cluster") as cluster, ExitStack() as stack:
        cluster.start()
        cluster.wait_for_all_voters()
        addresses = ",".join(f"http://{node.api}" for node in cluster.nodes.values())
        monkeypatch.setenv("HEROCTL_ADDR", addresses)
        monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(cluster.make_token()))
        cp = stack.enter_context(Client())
        store_schedules(cp)
        for path in (tmp_path / "one.txt", tmp_path / "two.txt"):
            with path.open("w") as output:
                dispatchers[path] = stack.enter_context(subprocess.Popen(APP, stdout=output))
            stack.callback(dispatchers[path].kill)

        wait(lambda: len(read_calls()) >= 1000)
        standby, active = sorted(dispatchers, key=lambda path: path.stat().st_size)
        dispatchers[active].kill()
        cluster.kill(wait(lambda: cp.status().leader))
        calls_before = len(read_calls())
        assert calls_before < COUNT
        for count in range(1000, COUNT + 1, 500):
            wait(lambda count=count: len(set(read_calls())) >= count)
        dispatchers[standby].terminate()
        assert dispatchers[standby].wait(DEADLINE_S) == -signal.SIGTERM
        assert all(row.value["due"] > 1000 for row in cp.settings.list("schedules/user-"))

    calls = read_calls()
    print(f"{len(calls)} calls for {len(set(calls))} schedules, {calls_before} before the failover")
    assert set(calls) == {f"report user-{n} 1000" for n in range(COUNT)}
    assert len(calls) <= COUNT + 1
