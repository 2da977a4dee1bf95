"""The image of a node, and the three nodes of examples/deploy/compose.yaml, in real containers."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from heroctl_core.crypto.keys import generate_key_file
from tests.harness.checkouts import make_checkout
from tests.harness.machines.compose import resolve_project
from tests.harness.machines.containers import Containers, build_image, containers
from tests.harness.machines.install_page import prepare_deployment
from tests.harness.machines.namespaces import Namespaces
from tests.harness.paths import ROOT

COMPOSE = yaml.safe_load((ROOT / "examples" / "deploy" / "compose.yaml").read_text("utf-8"))
MOST_BYTES = 150_000_000
DEADLINE_S = 120

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture(scope="module")
def network() -> Iterator[Namespaces]:
    """Create a network namespace for each node of the compose file."""
    made = Namespaces(COMPOSE["services"])
    made.make()
    yield made
    made.close()


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory, network: Namespaces) -> Iterator[Containers]:
    """Run a container engine that has the image `heroctl`."""
    directory = tmp_path_factory.mktemp("containers")
    checkout = make_checkout(directory / "checkout")
    with containers(directory / "engine") as started:
        build_image(started, checkout)
        yield started


def run(engine: Containers, *words: object) -> str:
    """Run a container with the examples' restrictions, and return its output."""
    strict = ("--read-only", "--read-only-tmpfs=false", "--tmpfs=/tmp", "--cap-drop=all")
    return engine.must("podman", "run", "--cgroups=disabled", *strict, *words)


def wait_for(engine: Containers, container: str) -> dict[str, Any]:
    """Wait until a container's node accepts writes, and return its status."""
    deadline = time.monotonic() + DEADLINE_S
    command = ("podman", "exec", container, "heroctl", "status", "--exit-code", "--output=json")
    while (done := engine.run(*command)).returncode:
        logs = engine.run("podman", "logs", container)
        assert time.monotonic() < deadline, done.stderr + logs.stdout + logs.stderr
    status: dict[str, Any] = json.loads(done.stdout)
    return status


def test_node_keeps_name_and_state_in_new_container(engine: Containers, tmp_path: Path) -> None:
    """It runs without root, writes only to its volume, and stops on SIGTERM."""
    (image,) = json.loads(engine.must("podman", "image", "inspect", "heroctl"))
    assert image["Size"] < MOST_BYTES and image["Config"]["User"] == "65532:65532"
    key = tmp_path / "backup.key"
    generate_key_file(key)
    key.chmod(0o444)
    mounts = ("--volume=state:/var/lib/heroctl", f"--volume={key}:/run/secrets/{key.name}:ro")
    run(engine, "--rm", "--network=none", *mounts, "heroctl", "cluster", "bootstrap")
    for host in ("first", "second"):
        node = ("--detach", f"--name={host}", f"--hostname={host}", "--network=none", *mounts)
        run(engine, *node, "heroctl")
        assert wait_for(engine, host)["node"] == "node-1"
        assert engine.run("podman", "healthcheck", "run", host).returncode == 0
        put = ("podman", "exec", "--interactive", host, "heroctl", "job", "put", "-f", "-")
        done = engine.run(*put, stdin=f"{{kind: job, name: {host}, spec: {{}}}}")
        assert done.returncode == 0, done.stderr
        jobs = engine.must("podman", "exec", host, "heroctl", "job", "list")
        engine.must("podman", "stop", "--time=60", host)
        assert engine.must("podman", "inspect", "--format={{.State.ExitCode}}", host) == "0\n"
    assert "first" in jobs and "second" in jobs


def test_compose_nodes_form_cluster_over_tls(
    engine: Containers, network: Namespaces, tmp_path: Path
) -> None:
    project = resolve_project(prepare_deployment("docker compose", tmp_path))
    hosts = [f"--add-host={name}:{ip}" for name, ip in network.ips.items()]
    for name, service in project["services"].items():
        run(
            engine,
            *("--detach", f"--name={name}", f"--network=ns:/run/netns/{network.ids[name]}", *hosts),
            *(f"--env={key}={value}" for key, value in service["environment"].items()),
            *(
                f"--volume={project[kind][mount['source']]['file']}:{mount['target']}:ro"
                for kind in ("configs", "secrets")
                for mount in service[kind]
            ),
            *(f"--volume={volume['source']}:{volume['target']}" for volume in service["volumes"]),
            service["image"],
        )
    for name in COMPOSE["services"]:
        status = wait_for(engine, name)
        assert (status["node"], status["cluster"]) == (name, "shop")
    assert [member["role"] for member in status["members"]] == 3 * ["voter"]
