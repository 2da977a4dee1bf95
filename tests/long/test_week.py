"""A week in the life of a shop: gunicorn, Celery and Redis behind nginx, with constant traffic.

Each step ends with an audit of its requests and tasks. Wherever HeroCtl waits, it must name the
cause, and the operator runs the command that it prints.

Deploys, a drain, a lost proxy and a restore must lose no request or task. A new Redis password or a
lost machine may lose the work that it interrupts. The machines share the loopback interface, so a
lost one refuses connections instead of ignoring them.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.shop_site import (
    REDIS_MACHINE,
    WORKER_CONCURRENCY,
    WORKER_COUNT,
    ShopSite,
    find_printed_command,
    run_site,
)
from tests.harness.sites.shop_traffic import HOST

TIMEOUT = f"--timeout={2 * DEADLINE_S:g}"
# For each of its processes, a worker runs one task and reserves another.
TASKS_PER_WORKER = 2 * WORKER_CONCURRENCY


@pytest.mark.timeout(1800)
def test_shop_keeps_its_requests_and_tasks_through_a_week(tmp_path: Path) -> None:
    with run_site(tmp_path) as site:
        open_shop(site)
        deploy(site, "v2")
        deploy_broken_version(site, stable="v2")
        rotate_password(site, "v2")
        deploy_during_drain(site, "v3")
        reboot_redis_machine(site, "v3")
        site.run("snapshot", "save", "before-losses.snap")
        lose_proxy(site, "v4")
        lost = lose_machine(site, "v4", fix="v5")
        restore_cluster(site, "before-losses.snap", "v5", lost)
        deploy(site, "v6")
        wait(lambda: not list_job_alerts(site), every_s=1)


def open_shop(site: ShopSite) -> None:
    secret = {"kind": "secret", "name": "redis", "value": "first", "metadata": {"jobs": "*"}}
    (site.directory / "secret.json").write_text(json.dumps(secret))
    site.run("apply", "-f", "secret.json", "-f", site.write_release("v1"), "--wait", TIMEOUT)
    for proxy in site.proxies.values():
        proxy.expect("ok", HOST, "/healthz")
        proxy.enter_context(site.traffic.run_customer(proxy.http_port))
    expect_everywhere(site, "v1")
    site.traffic.audit()


def deploy(site: ShopSite, version: str) -> None:
    site.traffic.start_slow_task()
    site.run("apply", "-f", site.write_release(version), "--wait", TIMEOUT)
    expect_everywhere(site, version)
    site.traffic.audit()


def deploy_broken_version(site: ShopSite, stable: str) -> None:
    site.run("apply", "-f", site.write_release("broken"), "--wait", TIMEOUT, exit_code=1)
    outputs = [site.run("job", "wait", job, TIMEOUT, exit_code=1) for job in ("web", "worker")]
    site.traffic.wait_for_web(stable, site.list_live_machines())
    site.traffic.wait_for_workers(stable, WORKER_COUNT)  # The rollback needs no command.
    for output in outputs:
        assert "this release cannot start" in output
        site.run(*find_printed_command(output, "job revert"))
    wait_for_jobs(site, "web", "worker")
    site.traffic.audit()


def rotate_password(site: ShopSite, version: str) -> None:
    site.traffic.start_slow_task()
    (site.directory / "password").write_text("second")
    site.run("secret", "put", "redis", "--from-file", "password")
    wait_for_jobs(site, "redis", "worker", "web")
    expect_everywhere(site, version)
    assert site.is_redis_password("second")
    assert not site.is_redis_password("first")
    site.traffic.audit(redis_was_down=True, lost_tasks_max=WORKER_COUNT * TASKS_PER_WORKER)


def deploy_during_drain(site: ShopSite, version: str) -> None:
    drained = site.traffic.start_slow_task().machine
    site.run("node", "drain", drained)
    wait_for_jobs(site, "worker")
    site.traffic.start_slow_task()
    site.run("apply", "-f", site.write_release(version), "--wait", TIMEOUT)
    site.traffic.wait_for_web(version, site.list_live_machines() - {drained})
    assert drained not in site.traffic.wait_for_workers(version, WORKER_COUNT)
    site.run(*expect_wait(site, "web", f"{drained} is drained", "node drain"))
    wait_for_jobs(site, "web")
    expect_everywhere(site, version)
    site.traffic.audit()


def reboot_redis_machine(site: ShopSite, version: str) -> None:
    site.cut_power(REDIS_MACHINE)
    # A shorter wait would not check the heartbeats.
    output = site.run("job", "wait", "redis", "--timeout=15", exit_code=1)
    assert REDIS_MACHINE in output
    assert "ends by itself" in output
    site.boot(REDIS_MACHINE)
    wait_for_jobs(site, "redis")
    assert site.is_redis_password("second"), "job wait succeeded while Redis was down"
    wait_for_jobs(site, "worker", "web")
    expect_everywhere(site, version)
    site.traffic.audit(
        redis_was_down=True, crashed=REDIS_MACHINE, lost_tasks_max=WORKER_COUNT * TASKS_PER_WORKER
    )


def lose_proxy(site: ShopSite, version: str) -> None:
    site.proxies.pop("edge-2").close()
    site.traffic.start_slow_task()
    site.run("apply", "-f", site.write_release(version))
    expect_wait(site, "web", "proxy edge-2", "ingress forget edge-2")
    alerts = site.wait_for_output("status", "job_stalled")
    site.run(*find_printed_command(alerts, "ingress forget"))
    wait_for_jobs(site, "worker", "web")
    expect_everywhere(site, version)
    site.traffic.audit()


def lose_machine(site: ShopSite, version: str, fix: str) -> str:
    lost = min(site.traffic.wait_for_workers(version, WORKER_COUNT) - {REDIS_MACHINE})
    site.cut_power(lost)
    site.wait_for_output("node list", "lost")
    site.traffic.audit(crashed=lost, lost_tasks_max=TASKS_PER_WORKER)

    site.traffic.start_slow_task()
    site.run("apply", "-f", site.write_release(fix))
    site.traffic.wait_for_web(fix, site.list_live_machines())  # This needs no repair.
    site.run(*expect_wait(site, "worker", f"not ready on {lost}", "node delete"), "--yes")
    wait_for_jobs(site, "worker")
    expect_wait(site, "web", "1 more machine", "agent token MACHINE")
    site.add_machine("m4")  # This runs that command.
    wait_for_jobs(site, "web")
    expect_everywhere(site, fix)
    site.traffic.audit()
    return lost


def restore_cluster(site: ShopSite, snapshot: str, version: str, lost: str) -> None:
    """Restore a backup that has older jobs and the lost proxy and machine, and lacks m4."""
    confirmation = ("--yes", "--confirm-cluster", site.cluster.name)
    start_count = site.count_job_starts()
    output = site.run("snapshot", "restore", snapshot, "--online", *confirmation)
    assert "heroctl agent token MACHINE" in output
    site.enroll("m4")
    resume = expect_wait(site, "redis", "came out of a backup", "job resume")
    site.wait_for_output(" ".join(resume), f"no report since the restore from {lost}\n")
    output = site.run(*resume)
    adopt = find_printed_command(output, "job adopt")
    refusal = site.run("job", "adopt", "worker", "--yes", exit_code=14)
    assert f"may also run on {lost}" in refusal
    site.run(*find_printed_command(refusal, "node delete"), "--yes")
    for job in ("web", "worker"):
        assert f"job {job}: still held, because" in output
        site.run(*(job if word == "NAME" else word for word in adopt), "--yes")
    site.run(*expect_wait(site, "web", "proxy edge-2", "ingress forget edge-2"))
    wait_for_jobs(site, "redis", "worker", "web")
    expect_everywhere(site, version)
    assert site.count_job_starts() == start_count > 0
    site.traffic.audit()


def expect_wait(site: ShopSite, job: str, cause: str, command: str) -> tuple[str, ...]:
    """Require that `job status` and `job wait` name a cause and a command, and return its words."""
    texts = (cause, f"heroctl {command}")
    site.wait_for_output(f"job status {job}", *texts)
    output = site.wait_for_output(f"job wait {job} --timeout=1", f"error: job {job}", *texts)
    return find_printed_command(output, command)


def wait_for_jobs(site: ShopSite, *jobs: str) -> None:
    for job in jobs:
        site.run("job", "wait", job, TIMEOUT)


def expect_everywhere(site: ShopSite, version: str) -> None:
    """Require that every replica handles requests or tasks in `version`."""
    site.traffic.wait_for_web(version, site.list_live_machines())
    site.traffic.wait_for_workers(version, WORKER_COUNT)


def list_job_alerts(site: ShopSite) -> list[str]:
    alerts = site.cluster.status(site.cluster.wait_leader())["alerts"]
    return [alert["name"] for alert in alerts if alert["name"].startswith(("job_", "agent_"))]
