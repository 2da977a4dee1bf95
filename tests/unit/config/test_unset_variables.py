"""A variable that only the service has fails only the commands that use its value."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.client.discovery import find_socket_paths
from heroctl_core.config.load import load, load_for_command, load_socket_path
from heroctl_core.errors import ConfigError, StorageDenied

PAGER = "alerts: [{type: webhook, name: pager, url: 'https://${HERO_UNSET}/hook'}]\n"
BUCKET = """\
backup:
  storage:
    type: s3
    name: far
    bucket: abc
    endpoint_url: http://127.0.0.1:9
    access_key_id: %s
    secret_access_key: %s
"""


def write(directory: Path, text: str) -> Path:
    path = directory / "server.yaml"
    path.write_text(text)
    path.chmod(0o600)
    return path


@pytest.mark.parametrize(
    "rest", [PAGER, "log: {level: '${HERO_UNSET}'}\n", "backup: {retention_days: 030}\n"]
)
def test_socket_is_found_whatever_the_other_keys_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rest: str
) -> None:
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HERO_DIR", "/srv/hero")
    path = write(tmp_path, "node: {name: '${HERO_UNSET}', data_dir: '${HERO_DIR}'}\n" + rest)
    monkeypatch.setenv("HEROCTL_CONFIG", str(path))
    assert list(find_socket_paths()) == [Path("/srv/hero/heroctl.sock")]
    assert load_socket_path(write(tmp_path, "api: {socket: /srv/s}\n" + rest)) == Path("/srv/s")
    assert load_socket_path(write(tmp_path, rest)).name == "heroctl.sock"


@pytest.mark.parametrize(
    "text",
    [
        "node: {data_dir: '${HERO_UNSET}'}",
        "node: {data_dir: relative}",
        "node: {datadir: /srv/hero}",
        "nodes: {data_dir: /srv/hero}",
        "node: /srv/hero",
        "cluster: {data_dir: /srv/hero}",
        "node: {name: n1}\nnode: {data_dir: /srv/hero}",
        "",
    ],
)
def test_mistake_in_the_socket_keys_never_selects_the_default_node(
    tmp_path: Path, text: str
) -> None:
    with pytest.raises(ConfigError):
        load_socket_path(write(tmp_path, text))


@pytest.mark.parametrize("keys", [("${HERO_UNSET}", "hush"), ("AKIA", "${HERO_UNSET}")])
def test_destination_stays_listed_and_fails_when_used(
    tmp_path: Path, keys: tuple[str, str]
) -> None:
    [storage] = load_for_command(write(tmp_path, BUCKET % keys)).backup.storage
    with pytest.raises(StorageDenied, match="far: the environment has no variable 'HERO_UNSET'"):
        list(open_storage(storage).list())


def test_default_value_in_braces_is_refused_and_not_quoted(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="without a default") as caught:
        load_for_command(write(tmp_path, BUCKET % ("AKIA", "${HERO_UNSET:-hush}")))
    assert "hush" not in caught.value.message


def test_server_and_shared_file_stay_strict(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = write(tmp_path, PAGER)
    assert run(["config", "show", "--config", str(path)]) == 0
    with pytest.raises(ConfigError, match="has no variable 'HERO_UNSET'"):
        load(path)
    assert run(["config", "share", str(path), "--config", str(path)]) == 2
    assert "has no variable 'HERO_UNSET'" in capsys.readouterr().err


@pytest.mark.parametrize("url", ["${HERO_UNSET}", "${HERO_UNSET:-hush}"])
def test_unset_url_is_reported_only_once(tmp_path: Path, url: str) -> None:
    with pytest.raises(ConfigError, match="variable") as caught:
        load(write(tmp_path, f"alerts: [{{type: webhook, name: pager, url: '{url}'}}]\n"))
    assert len(caught.value.message.splitlines()) == 1
    assert "hush" not in caught.value.message
