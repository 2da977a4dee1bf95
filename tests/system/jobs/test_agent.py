"""The scheduler, agents and ingress on three nodes, with real Podman and Debian's nginx.

The workloads record their own starts and stops. All tests share one site, and each leaves the job
`web` running on both machines. Restores hold every job, so a test after them gets a new site.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from heroctl_cli.cluster.job_output import OutputReader, fetch_failure_output
from heroctl_core import Client, Denied
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.drivers.interface import LOG_LIMIT_BYTES
from heroctl_core.values.jobs.allocation import RUNNING_PREFIX
from tests.harness.forked import run_command
from tests.harness.polling import wait
from tests.harness.servers.proxies import wait_for_nginx_reload
from tests.harness.sites.agent_site import AgentSite, run_site

pytestmark = pytest.mark.system

WEB_UPDATE = {"min_healthy_s": 1, "drain_s": 5, "stop_s": 10}
VOLUMES = [{"name": "data", "path": "/data"}]


class SharedSite:
    """A site that starts when a test needs it, and runs until it is closed."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._resources = ExitStack()
        self._site: AgentSite | None = None

    def get(self) -> AgentSite:
        if self._site is None:
            directory = self._directories.mktemp("site")
            self._site = site = self._resources.enter_context(run_site(directory))
            put_web(site, "1")
            site.client.ingress.put("web", host="web.test", job="web", port=8080, tls=False)
            site.wait_for("web", "m1 1", "m2 1")
            wait(lambda: site.request("web.test") == "1", every_s=0.2)
            wait_for_nginx_reload(int((directory / "proxy" / "pid").read_text()))
        return self._site

    def close(self) -> None:
        self._site = None
        self._resources.close()


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedSite]:
    with closing(SharedSite(tmp_path_factory)) as shared:
        yield shared


@pytest.fixture
def site(shared_site: SharedSite) -> AgentSite:
    return shared_site.get()


@pytest.fixture
def _discard_site(shared_site: SharedSite) -> Iterator[None]:
    yield
    shared_site.close()


def put_web(site: AgentSite, version: str) -> None:
    site.put("web", version, "m1", "m2", update=WEB_UPDATE)


def find_web_version(site: AgentSite) -> str:
    return site.journal.list_running("web")[0].split()[1]


def run_cli(site: AgentSite, *words: object) -> str:
    config = site.cluster.nodes["node-1"].config_file
    result = run_command(*words, env=os.environ | {"HEROCTL_CONFIG": str(config)})
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_rollout_survives_sigkill_of_agent_and_scheduler_and_fails_no_request(
    site: AgentSite,
) -> None:
    old = find_web_version(site)
    mark = len(site.journal.read())
    holder = site.client.locks.get("controller/scheduler").holder
    (scheduler,) = (name for name in site.cluster.nodes if name in holder)
    with site.send_requests("web.test") as answers:
        put_web(site, "2")
        wait(lambda: "start web m1 2" in site.journal.read(), every_s=0.05)
        site.agents["m1"].stop(kill=True)
        site.cluster.kill(scheduler)
        site.agents["m1"].start()
        site.cluster.start(scheduler)
        site.wait_for("web", "m1 2", "m2 2")
    assert answers.keys() == {old, "2"}
    events = site.journal.read()[mark:]
    assert sorted(events) == [
        *("start web m1 2", "start web m2 2", f"stop web m1 {old}", f"stop web m2 {old}")
    ]
    site.cluster.wait_for_all_voters()


def test_failure_on_the_second_machine_returns_the_first_to_its_container(site: AgentSite) -> None:
    old = find_web_version(site)
    mark = len(site.journal.read())
    containers = {item["Id"] for item in site.inspect("-web-").values()}
    with site.send_requests("web.test") as answers:
        put_web(site, "crash-on-m2")
        wait(lambda: f"stop web m1 {old}" in site.journal.read()[mark:], every_s=0.2)
        site.journal.path.with_name("crash").touch()
        status = site.wait_for("web", f"m1 {old}", f"m2 {old}", state="failed")
    assert answers.keys() == {old, "crash-on-m2"}
    assert "m2" in status.message and "exited with code 1" in status.message
    assert f"stop web m2 {old}" not in site.journal.read()[mark:]
    assert {item["Id"] for item in site.inspect("-web-").values()} == containers


def test_logs_of_a_container_can_be_followed_and_outlive_it(site: AgentSite) -> None:
    def count_containers() -> int:
        return len(site.engine.must("podman", "ps", "-aq", "--filter=name=-talker-").split())

    def count_lines() -> int:
        lines.extend(reader.read_lines())
        assert reader.ending is None
        return len(lines)

    def follow_new_lines() -> None:
        """Write two lines in turn. The second needs a read that began during this call."""
        (container,) = site.inspect("-talker-").values()
        for count in (len(lines) + 1, len(lines) + 2):
            Path(f"/proc/{container['State']['Pid']}/fd/1").write_text("more\n")
            wait(lambda count=count: count_lines() >= count, every_s=0.2)

    site.put("talker", "1", "m2")
    site.wait_for("talker", "m2 1")
    lines: list[str] = []
    with closing(OutputReader(site.client, "talker", "m2", follow=True)) as reader:
        wait(lambda: count_lines() >= 2, every_s=0.2)
        with site.delay_removals():
            site.put("talker", "2", "m2")
            wait(lambda: count_lines() >= 4 and count_containers() == 1, every_s=0.2)
            follow_new_lines()
            during_removal = run_cli(site, "job", "logs", "talker", "--previous")
        follow_new_lines()
    assert sorted(lines) == [*["more"] * 4, "on m2", "on m2", "version 1", "version 2"]
    site.wait_for("talker", "m2 2")
    for previous in (during_removal, run_cli(site, "job", "logs", "talker", "--previous")):
        assert sorted(previous.splitlines()) == ["on m2", "version 1"]
    site.client.jobs.delete("talker")
    wait(lambda: count_containers() == 0, every_s=0.5)


def test_agent_takes_a_new_token_and_a_missing_image_stops_nothing(site: AgentSite) -> None:
    site.agents["m1"].enroll(site.client)
    site.put("db", "1", "m1", volumes=VOLUMES)
    site.wait_for("db", "m1 1")
    mark = len(site.journal.read())
    site.put("db", "2", "m1", volumes=VOLUMES, image=f"{site.registry}/absent:1")
    assert "podman pull" in site.wait_for("db", "m1 1", state="failed").message
    assert site.journal.read()[mark:] == []


def test_each_version_keeps_the_image_that_its_tag_had(site: AgentSite) -> None:
    def put(*machines: str) -> None:
        image = f"{site.registry}/app:latest"
        site.put("moving", "1", *machines, image=image, secrets={"KEY": "moving"}, volumes=VOLUMES)

    def wait_for_releases(*machines: str, state: str = "stable") -> list[str]:
        site.wait_for("moving", *(f"{machine} 1" for machine in machines), state=state)
        envs = [each["Config"]["Env"] for each in site.inspect("-moving-").values()]
        return [line.partition("=")[2] for env in envs for line in env if "RELEASE=" in line]

    site.client.secrets.put("moving", "one", metadata={"jobs": "moving"})
    site.push("latest", "old")
    put("m1")
    assert wait_for_releases("m1") == ["old"]
    site.push("latest", "new")
    put("m1", "m2")
    assert wait_for_releases("m1", "m2") == ["old", "old"]
    put("m1")
    site.wait_for("moving", "m1 1")
    run_cli(site, "job", "restart", "moving")
    wait(lambda: wait_for_releases("m1") == ["new"], every_s=0.5)

    (outage := site.image / "outage").touch()
    try:
        version = site.wait_for("moving", "m1 1").version
        site.client.secrets.put("moving", "two", metadata={"jobs": "moving"})
        wait(lambda: site.wait_for("moving", "m1 1").version != version, every_s=0.2)
        run_cli(site, "job", "restart", "moving")  # It cannot know whether the tag has moved.
        assert wait_for_releases("m1", state="failed") == ["new"]
    finally:
        outage.unlink()
    site.client.jobs.delete("moving")
    wait(lambda: len(set(site.engine.must("podman", "images", "-q").split())) == 1, every_s=0.5)


def test_secret_variables_and_files_of_a_container_are_masked(site: AgentSite) -> None:
    """The service prints `version 1` and `on m1`."""
    for name, value in (("variable", "version"), ("file", "on m1\n")):
        site.client.secrets.put(name, value, metadata={"jobs": "masked"})
    site.put("masked", "1", "m1", secrets={"KEY": "variable"}, secret_files={"/key": "file"})
    version = site.wait_for("masked", "m1 1").version
    lines = wait(lambda: fetch_failure_output(site.client, "masked", version, "m1").lines)
    assert set(lines) == {"*** 1", "***"}
    site.client.jobs.delete("masked")
    wait(lambda: "masked" not in site.client.nodes.get("m1").status["jobs"], every_s=0.2)


def test_secrets_reach_only_their_container_and_are_deleted_with_it(
    site: AgentSite, tmp_path: Path
) -> None:
    socket = f"unix://{tmp_path}/absent.sock"
    site.client.secrets.put("docker-host", socket, metadata={"jobs": "vault"})
    site.client.secrets.put("key", b"two\nlines\xff", metadata={"jobs": "vault"})
    site.put(
        *("vault", "1", "m2"),
        image=f"{site.registry}/app:vault",
        secrets={"DOCKER_HOST": "docker-host"},
        secret_files={"/etc/shop/key": "key"},
        volumes=VOLUMES,
        resources={"memory_mb": 64},
        health={"port": "http"},
    )
    site.wait_for("vault", "m2 1")

    (container,) = site.inspect("-vault-").values()
    process = Path(f"/proc/{container['State']['Pid']}")
    assert f"DOCKER_HOST={socket}" in (process / "environ").read_text().split("\0")
    assert (process / "root/etc/shop/key").read_bytes() == b"two\nlines\xff"
    (process / "root/data/file").write_text("kept")
    calls = site.docker_calls.read_text()
    assert "--memory=64m" in calls and f"max-size={LOG_LIMIT_BYTES}" in calls
    assert socket not in calls and "DOCKER_HOST=" not in calls and "HEROCTL_TOKEN" not in calls
    address = site.cluster.nodes["node-1"].api
    with Client(address, token_file=site.agents["m1"].token_file) as other, pytest.raises(Denied):
        other.secrets.get("key")

    site.client.jobs.delete("vault")
    wait(lambda: "vault" not in site.client.nodes.get("m2").status["jobs"], every_s=0.2)
    assert site.journal.read("vault") == ["start vault m2 1", "stop vault m2 1"]
    assert list((site.agents["m2"].data_dir / "containers" / "secrets").iterdir()) == []
    assert "app:vault" not in site.engine.must("podman", "images", "--format={{.Names}}")
    (volume,) = (mount for mount in container["Mounts"] if mount["Destination"] == "/data")
    assert Path(volume["Source"], "file").read_text() == "kept"


def test_imported_compose_service_runs(site: AgentSite, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(
        "services:\n"
        "  blog:\n"
        "    image: app:compose\n"
        "    command: sh /app\n"
        "    environment: {VERSION: 1, PORT_HTTP: 8080, DB_PASSWORD: ' a $$b #c'}\n"
        "    ports: [8080]\n"
        "    volumes: [data:/data]\n"
    )
    run_cli(site, "import", tmp_path / "compose.yaml", "--machine=m1", "--apply")
    wait(lambda: site.journal.list_running("blog") == ["m1 1"], every_s=0.2)
    (container,) = site.inspect("-blog-").values()
    assert "DB_PASSWORD= a $b #c" in container["Config"]["Env"]
    site.client.jobs.delete("blog")
    wait(lambda: "blog" not in site.client.nodes.get("m1").status["jobs"], every_s=0.2)


@pytest.mark.usefixtures("_discard_site")
def test_restores_start_and_stop_nothing_and_crashes_restart_without_a_cluster(
    site: AgentSite, tmp_path: Path
) -> None:
    client = site.client
    cluster = site.cluster
    snapshot = tmp_path / "snapshot.tar.gz"
    client.secrets.put("password", "one", metadata={"jobs": "api"})
    site.put("api", "1", "m2", secrets={"PASSWORD": "password"})
    host_ports = {"http": find_free_ports(1)[0]}  # A job with these never runs twice.
    site.put("db", "1", "m1", host_ports=host_ports)
    site.put("old", "1", "m1")
    for job, instance in (("api", "m2 1"), ("db", "m1 1"), ("old", "m1 1")):
        site.wait_for(job, instance)
    run_cli(site, "snapshot", "save", snapshot)

    # Update, move, add and delete jobs, add a route, and rotate a secret.
    put_web(site, "3")
    site.put("db", "1", "m2", host_ports=host_ports)
    site.put("new", "1", "m1")
    client.ingress.put("new", host="new.test", job="new", port=8080, tls=False)
    client.jobs.delete("old")
    client.secrets.put("password", "two", metadata={"jobs": "api"})
    site.wait_for("web", "m1 3", "m2 3")
    site.wait_for("db", "m2 1")
    wait(lambda: len(site.journal.read("api")) == 3 and not site.journal.list_running("old"))
    wait(lambda: site.request("new.test") == "1", every_s=0.2)
    assert site.journal.read("db")[-2:] == ["stop db m1 1", "start db m2 1"]
    wait(lambda: len(site.engine.must("podman", "ps", "-aq").split()) == 5, every_s=2)
    identities = site.read_identities()
    events = site.journal.read()
    steps = site.count_steps()

    def check_nothing_changed() -> None:
        site.wait_for_reports()
        assert [site.request("new.test"), site.request("web.test")] == ["1", "3"]
        assert (site.read_identities(), site.journal.read()) == (identities, events)
        assert site.count_steps() == steps  # A wrong step may not have had an effect yet.

    restore = ("snapshot", "restore", snapshot, "--yes", "--confirm-cluster", cluster.name)
    with site.send_requests("web.test") as answers:
        run_cli(site, *restore, "--online")
        wait(lambda: {job.status["state"] for job in client.jobs.list()} == {"held"}, every_s=0.2)
        check_nothing_changed()
        # An agent that was reporting during the restore offers its specs with its next report.
        offers = {RUNNING_PREFIX + name for name in ("m1/web", "m2/web", "m2/db", "m1/new")}
        wait(lambda: offers <= {row.name for row in client.settings.list(RUNNING_PREFIX)})
        for job, *instances in (("web", "m1 3", "m2 3"), ("db", "m2 1"), ("new", "m1 1")):
            run_cli(site, "job", "adopt", job, "--yes")
            site.wait_for(job, *instances)
        check_nothing_changed()

        # Destroy the cluster, and kill an agent and one of its containers.
        cluster.kill()
        for name in cluster.nodes:
            cluster.destroy(name)
        site.agents["m2"].stop(kill=True)
        (container,) = site.inspect("-api-").values()
        os.kill(container["State"]["Pid"], signal.SIGKILL)
        site.agents["m2"].start()
        events = [*events, "start api m2 1"]
        wait(lambda: site.journal.read() == events, every_s=0.2)
        (container,) = site.inspect("-api-").values()
        assert "PASSWORD=two" in container["Config"]["Env"]
        identities = site.read_identities()
        steps = steps + 1

        run_cli(site, *restore, "--force-bootstrap")
        cluster.start()
        cluster.wait_ready()
        check_nothing_changed()
    assert answers.keys() == {"3"}
