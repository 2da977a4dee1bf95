"""After a leak, no rollback or recovery silently brings back a token, data key or alert URL."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from heroctl_cli.local.this_machine import resolve_local_machine
from heroctl_cli.main import run
from heroctl_core import ControlPlane, Denied
from heroctl_core.base.codec import unpack
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.state.secrets import read_data_key_id
from tests.harness.polling import wait
from tests.harness.sites.empty_site import EmptySite, Machine, find_loopback_addresses

pytestmark = pytest.mark.process
CONFIRM = ("--yes", "--confirm-cluster", "prod")


def read_data_key(plane: ControlPlane) -> bytes:
    return read_data_key_id(unpack(plane.view().get("secrets", "db"))["sealed"])


def read_alert_url(machine: Machine) -> str:
    return resolve_local_machine(None, config_file=machine.config_file).config.alerts[0].url.value


def test_leaked_credentials_stay_out(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new, other = EmptySite(tmp_path, find_loopback_addresses("old", "new", "other")).machines
    monkeypatch.setenv("HEROCTL_CONFIG", str(old.config_file))
    backups = tmp_path / "backups"
    backups.mkdir()

    def heroctl(*words: object) -> str:
        code = run([*map(str, words)])
        printed = capsys.readouterr()
        assert code == 0, printed.err
        return printed.out + printed.err

    def share(path: str) -> None:
        storage = {"type": "local", "name": "disk", "path": str(backups)}
        backup = {"enabled": True, "storage": storage, "continuous": {"every_s": 10}}
        alerts = [{"type": "webhook", "name": "chat", "url": f"http://{old.raft}/{path}"}]
        file = tmp_path / f"{path}.yaml"
        write_atomic(file, json.dumps({"backup": backup, "alerts": alerts}).encode())
        heroctl("config", "share", file)

    def recover(machine: Machine, *more: str) -> str:
        own = ("--config", machine.config_file, "--address", machine.raft)
        source = (backups, "--key-file", old.kit_file, "--before", mistake)
        return heroctl("recover", *source, *own, *CONFIRM, *more)

    heroctl(
        "init",
        "--config",
        old.config_file,
        "--address",
        old.raft,
        "--cluster",
        "prod",
        "--backup",
        backups,
    )
    with ControlPlane.open(old.config_file, socket=True) as plane:
        plane.serve()
        wait(lambda: list(backups.glob("*.tar.gz")))
        share("leaked")
        leaked = [str(plane.acl.bootstrap().text), str(plane.acl.put_token("bob").text)]
        plane.secrets.put("db", b"password")
        plane.jobs.put("web", {"run_by": "heroctl", "command": ["true"]})
        leaked_key = read_data_key(plane)
        heroctl("snapshot", "save", tmp_path / "before.tar.gz")
        mistake = plane.acl.reset().revision
        plane.rotation.begin()
        share("current")
        wait(lambda: run(["backup", "flush"]) == 0)
        earlier = set(backups.rglob("*"))

        heroctl("snapshot", "restore", tmp_path / "before.tar.gz", "--online", *CONFIRM)
        for token in leaked:
            with pytest.raises(Denied):
                plane.acl.authenticate(token)
        wait(lambda: read_data_key(plane) != leaked_key)
        wait(lambda: run(["backup", "run"]) == 0)
        wait(lambda: run(["backup", "flush"]) == 0)

    text = recover(new, "--earlier-settings", "--verbose")
    assert read_alert_url(new).endswith("/leaked")
    assert "publish ..." in text and "job adopt" in text
    text = recover(new)
    assert read_alert_url(new).endswith("/current")
    assert "alerts[0].url has another secret" in text and "/current" not in text
    assert "bob (deleted)" in text and "operator (replaced" in text
    assert "job resume --all" in text and "publish ..." not in text and "job adopt" not in text
    with ControlPlane.open(new.config_file) as plane:
        wait(lambda: read_data_key(plane) != leaked_key)
        assert plane.secrets.get("db").value == b"password"

    for path in set(backups.glob("*.tar.gz")) - earlier:
        path.write_bytes(path.read_bytes()[:-50])
    assert "not all later backups can be read" in recover(other)
    assert read_alert_url(other).endswith("/current")
