"""A key file that is overwritten after `heroctl init` is reported, and can be put back."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_cli.commands.server import reload_config
from heroctl_cli.main import run
from heroctl_core import ControlPlane
from heroctl_core.config.load import load
from heroctl_core.crypto.keys import KIT_BYTES, format_key_file, generate_key, generate_key_file
from heroctl_core.errors import UsageError, WrongKey
from heroctl_core.node.keys.files import KeyFileMonitor
from tests.harness.polling import wait
from tests.harness.sites.empty_site import find_loopback_addresses

INSTALL = ["key", "install", "recovery-kit.txt"]
OTHER_KEY = format_key_file(generate_key())


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The server.yaml of a node from `init`, in the working directory."""
    path = tmp_path / "server.yaml"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HEROCTL_CONFIG", str(path))
    (address,) = find_loopback_addresses("n1").values()
    assert run(["init", "--cluster", "prod", "--address", address]) == 0
    return path


def has_alert(plane: ControlPlane) -> bool:
    return any(alert.name == "key_outdated" for alert in plane.alerts.current)


@pytest.mark.slow
@pytest.mark.parametrize("content", [OTHER_KEY, b"", b"junk"], ids=["other key", "empty", "junk"])
def test_running_node_reports_it_until_the_kit_is_installed(
    config: Path, content: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    with ControlPlane.open(config, socket=True) as plane:
        Path("backup.key").write_bytes(content)
        wait(lambda: has_alert(plane))
        reload_config(config, plane)
        assert any(
            "backup.key" in r.getMessage() for r in caplog.records if r.name == "heroctl.server"
        )
        assert run(["config", "check"]) == run(["key", "kit", "useless.txt"]) == 8
        assert run(INSTALL) == run(["config", "check"]) == 0
        wait(lambda: not has_alert(plane))


@pytest.mark.parametrize("has_secret", [False, True])
def test_refused_start_names_the_way_out(config: Path, *, has_secret: bool) -> None:
    if has_secret:
        with ControlPlane.open(config) as plane:
            plane.secrets.put("password", b"example")
    Path("backup.key").write_bytes(OTHER_KEY)
    with pytest.raises(WrongKey) as refusal:
        ControlPlane.open(config).close()
    assert "heroctl key install KIT" in str(refusal.value.hint)
    assert run(INSTALL) == 0
    ControlPlane.open(config).close()


@pytest.mark.parametrize(
    "content",
    [
        b"{{ vault_cluster_key }}\n",
        b" \n",
        bytes(range(256)),
        OTHER_KEY[:20],
        OTHER_KEY + b"junk\n",
        OTHER_KEY + b"\n" * KIT_BYTES,
    ],
    ids=["placeholder", "blank", "binary", "truncated", "key and junk", "large"],
)
def test_invalid_key_file_is_replaced_but_kept(
    config: Path, content: bytes, capfd: pytest.CaptureFixture[str]
) -> None:
    key_file = Path("backup.key")
    key_file.write_bytes(content)
    generate_key_file("other.key")
    assert run(["key", "install", "other.key"]) == WrongKey.exit_code
    assert key_file.read_bytes() == content
    assert run(INSTALL) == run(INSTALL) == run(["config", "check"]) == 0
    (kept,) = Path().glob("backup.key.*")
    assert kept.read_bytes() == content
    assert kept.name in capfd.readouterr().err


def test_install_says_how_to_repair_a_node_with_a_secrets_key(
    config: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    config.write_text(config.read_text() + f"secrets: {{key_file: {config.parent}/secrets.key}}\n")
    assert run(INSTALL) == UsageError.exit_code
    assert "copy it back" in capfd.readouterr().err


def test_cluster_without_secrets_can_give_up_its_key(config: Path) -> None:
    Path("backup.key").write_bytes(OTHER_KEY)
    with pytest.raises(WrongKey) as refusal:
        ControlPlane.open(config).close()
    Path(str(refusal.value.hint).rpartition("delete ")[2]).unlink()
    ControlPlane.open(config).close()


@pytest.mark.parametrize("has_credential", [False, True])
def test_monitor_ignores_a_key_change_but_not_a_lost_key(
    config: Path, monkeypatch: pytest.MonkeyPatch, *, has_credential: bool
) -> None:
    key_file = Path("backup.key")
    credentials = config.with_name("credentials")
    if has_credential:
        credentials.mkdir()
        (credentials / key_file).write_bytes(key_file.read_bytes())
        monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(credentials))
    monitor = KeyFileMonitor(load(config), lambda: None)
    assert run(["key", "change", "new.txt"]) == run(["key", "install", "new.txt"]) == 0
    assert monitor.find_problem() is None
    assert run(["config", "check"]) == 0
    key_file.write_bytes(OTHER_KEY)
    assert "backup.key" in str(monitor.find_problem())
    key_file.unlink()
    assert "backup.key" in str(monitor.find_problem())
