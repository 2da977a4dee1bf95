"""Rollouts by a real scheduler and agents, behind each real proxy. No request may fail."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from heroctl_cli.local.agents import LocalAgent
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.values.jobs.status import JobStatus, derive_status
from tests.harness.forked import ForkedCluster
from tests.harness.polling import wait
from tests.harness.servers.proxies import PROGRAMS, WRITER_RULES, RealProxy
from tests.harness.workloads import Journal

pytestmark = [pytest.mark.system, pytest.mark.timeout(300)]


def reserve_ports() -> range:
    while (ports := find_free_ports(5)) != sorted(ports):
        pass  # The process's block of ports wrapped around.
    return range(ports[0], ports[-1] + 1)


@pytest.mark.parametrize("program", PROGRAMS)
def test_site_serves_through_an_update_a_dead_writer_and_a_move(
    program: str, tmp_path: Path
) -> None:
    journal = Journal(tmp_path / "journal")

    def put(version: str, machine: str = "m1") -> None:
        update = {"min_healthy_s": 0, "drain_s": 1, "deadline_s": 120}
        client.jobs.put(
            "web", journal.build_process_spec(version, machines=[machine], update=update)
        )

    def read_status() -> JobStatus:
        return derive_status(client.jobs.get("web"), 0)

    def wait_for(state: str, instance: str | None = None) -> JobStatus:
        def check() -> JobStatus | None:
            status = read_status()
            is_alone = instance is None or journal.list_running("web") == [instance]
            return status if status.state == state and is_alone else None

        return wait(check, 120, every_s=0.1)

    with ExitStack() as stack:
        cluster = stack.enter_context(ForkedCluster(tmp_path / "cluster", size=1))
        cluster.start(bootstrap=True)
        cluster.wait_for_all_voters()
        [address] = [node.api for node in cluster.nodes.values()]
        client = stack.enter_context(Client(address, token_file=cluster.make_token()))
        for machine in ("m1", "m2"):
            agent = LocalAgent(cluster, machine, reserve_ports())
            agent.enroll(client)
            stack.callback(agent.close)
            agent.start()
        client.acl.policies.put("proxy", WRITER_RULES)
        token = client.acl.tokens.put("proxy", ["proxy"]).text or ""
        proxy = stack.enter_context(RealProxy(program, tmp_path / "proxy"))
        writer = proxy.start_writer(address, token, "--name=edge")
        put("v1")
        client.ingress.put("web", host="web.test", job="web", port=8080, tls=False)
        proxy.expect("v1", "web.test")
        wait_for("stable")

        with proxy.send_requests("web.test"):
            put("v2")
            wait_for("stable", "m1 v2")
            assert proxy.get("web.test") == "v2"

            writer.kill()
            put("v3")  # The advice appears later than the drain of v2 would end.
            wait(lambda: "heroctl ingress forget edge" in read_status().message, 120, every_s=0.1)
            assert "m1 v2" in journal.list_running("web")

            proxy.start_writer(address, token, "--name=edge")
            put("v4", "m2")
            wait_for("stable", "m2 v4")
            assert proxy.get("web.test") == "v4"
