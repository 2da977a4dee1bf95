"""`config check` runs as root, but reports what the node finds with its own permissions."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_cli.main import run
from heroctl_core import Client
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import Denied
from tests.harness.polling import wait

pytestmark = pytest.mark.system

OTHER_USER = 4321
# Without these capabilities, root is denied another user's files as any user is.
UNPRIVILEGED = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path_factory.mktemp("check"), size=1, tls=True) as cluster:
        node = cluster.nodes["node-1"]
        node.command_prefix = UNPRIVILEGED
        node.env["SERVICE_URL"] = "http://127.0.0.1:9/hush"
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        wait(lambda: f", data {node.data_dir}" in node.log_file.read_text())
        yield cluster


@pytest.fixture
def node(cluster: LocalCluster) -> Iterator[LocalNode]:
    node = cluster.nodes["node-1"]
    original = node.read_config()
    yield node
    node.write_config(original)


def edit(node: LocalNode, **blocks: Any) -> None:
    node.write_config(node.read_config() | blocks)


def check(path: Path, capsys: pytest.CaptureFixture[str]) -> tuple[int, str]:
    code = run(["config", "check", "--config", str(path)])
    return code, capsys.readouterr().err


def reload_succeeds(node: LocalNode) -> bool:
    start = len(node.log_file.read_text())
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    wait(lambda: f"{node.config_file} was " in node.log_file.read_text()[start:])
    return f"{node.config_file} was reloaded" in node.log_file.read_text()[start:]


def write_foreign_file(path: Path, text: str) -> Path:
    path.write_text(text)
    path.chmod(0o600)
    os.chown(path, OTHER_USER, OTHER_USER)
    return path


def test_unreadable_secret_file_is_a_warning_with_the_command(
    node: LocalNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    url_file = write_foreign_file(tmp_path / "chat.url", "http://127.0.0.1:9/hush")
    edit(node, alerts=[{"type": "slack", "name": "chat", "url_file": str(url_file)}])
    code, err = check(node.config_file, capsys)
    assert code == 0 and f"sudo chown root {url_file}" in err and "hush" not in err
    assert reload_succeeds(node)
    with node.client() as client:
        assert f"sudo chown root {url_file}" in json.dumps(client.get("/v1/status").body)
    os.chown(url_file, 0, 0)
    assert "chown" not in check(node.config_file, capsys)[1]


def test_unreadable_configuration_fails_only_the_check_of_that_file(
    node: LocalNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    os.chown(node.config_file, OTHER_USER, OTHER_USER)
    code, err = check(node.config_file, capsys)
    assert code == 2 and f"sudo chown :root {node.config_file} && sudo chmod g+r" in err
    assert not reload_succeeds(node)
    copy = write_foreign_file(tmp_path / "server.yaml", node.config_file.read_text())
    assert check(copy, capsys)[0] == 0


def test_unreadable_tls_key_fails_the_check(
    node: LocalNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    tls = node.read_config()["tls"]
    key = write_foreign_file(tmp_path / "node.key", Path(tls["key_file"]).read_text())
    edit(node, tls=tls | {"key_file": str(key)})
    code, err = check(node.config_file, capsys)
    assert code == 2 and f"hint: run: sudo chown root {key}" in err
    assert not reload_succeeds(node)


def test_new_key_file_that_the_node_cannot_read_needs_a_restart(
    cluster: LocalCluster, node: LocalNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key = tmp_path / "new.key"
    generate_key_file(key)
    os.chown(key, OTHER_USER, OTHER_USER)
    edit(node, backup={"encryption_key_file": [str(cluster.key_file), str(key)]})
    code, err = check(node.config_file, capsys)
    assert code == 0 and "a restart is needed" in err and f"sudo chown root {key}" in err


def test_variable_must_be_set_for_the_node_or_for_the_command(
    node: LocalNode, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    known = {"type": "slack", "name": "known", "url": "${SERVICE_URL}"}
    edit(node, alerts=[known])
    code, err = check(node.config_file, capsys)
    assert code == 0 and "restart" not in err and reload_succeeds(node)

    edit(node, alerts=[known, {"type": "slack", "name": "new", "url": "${NEW_URL}"}])
    code, err = check(node.config_file, capsys)
    assert code == 2 and "no variable 'NEW_URL'" in err and "SERVICE_URL" not in err

    monkeypatch.setenv("NEW_URL", "http://127.0.0.1:9/hush")
    code, err = check(node.config_file, capsys)
    assert code == 0 and "a restart is needed" in err and "alerts[1].url" in err
    assert "hush" not in err and not reload_succeeds(node)


def test_no_token_may_request_the_check(cluster: LocalCluster, node: LocalNode) -> None:
    cluster.make_token()
    ca_file = node.read_config()["tls"]["ca_file"]
    with (
        Client(f"https://{node.api}", token_file=cluster.token_file, ca_file=ca_file) as client,
        pytest.raises(Denied, match="only at the request of the operator"),
    ):
        client.get("/v1/cluster/config/check")
