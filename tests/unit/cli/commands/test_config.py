"""Tests for `heroctl config check`, `show` and `schema`."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

TEXT = """\
cluster: {name: prod}
raft:
  listen: 127.0.0.1:7501
backup:
  storage: {type: s3, bucket: abc, access_key_id: A, secret_access_key: hush-hush}
"""


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """Write a configuration that contains a secret."""
    path = tmp_path / "server.yaml"
    path.write_text(TEXT)
    path.chmod(0o600)
    return path


def test_check_prints_ok_or_every_error_with_its_position(
    cli: Callable[..., Any], config: Path
) -> None:
    done = cli("config", "check", "--config", config)
    assert (done.code, done.out) == (0, f"{config}: ok\n")
    assert done.err == "automatic backups are off: backup.enabled is not true\n"
    config.write_text(TEXT.replace("prod", "a b").replace("7501", "x"))
    done = cli("config", "check", "--config", config)
    assert done.code == 2 and done.out == ""
    assert f"{config}:1:17: cluster.name" in done.err and f"{config}:3:11: raft.listen" in done.err
    missing = cli("config", "check", "--config", config.with_name("none"))
    assert missing.code == 2 and "no such file" in missing.err


def test_check_describes_the_backup_schedule(cli: Callable[..., Any], tmp_path: Path) -> None:
    config = tmp_path / "server.yaml"
    config.write_text("backup: {enabled: true, schedule: '0 */6 * * *', jitter: 600}")
    done = cli("config", "check", "--config", config)
    assert "backups every 6 hours at minute 0 (UTC), next " in done.out
    assert done.out.count(":00:00Z") == 5 and "each up to 10 minutes later" in done.out


@pytest.mark.parametrize(
    "block", ["backup: {encryption_key_file: KEY}", "secrets: {key_file: KEY}"]
)
def test_check_validates_key_files(cli: Callable[..., Any], tmp_path: Path, block: str) -> None:
    key = tmp_path / "a.key"
    config = tmp_path / "server.yaml"
    config.write_text(block.replace("KEY", str(key)))
    check = ("config", "check", "--config", config)
    done = cli(*check)
    assert done.code == 8 and f"key file {key}: no such file" in done.err
    assert "heroctl key generate" in done.err
    os.mkfifo(key, 0o600)
    done = cli(*check)
    assert done.code == 8 and f"key file {key} is not a regular file" in done.err
    key.unlink()
    key.touch(0o600)
    done = cli(*check)
    assert done.code == 8 and f"key file {key} is empty" in done.err
    key.unlink()
    assert cli("key", "generate", key).code == 0
    done = cli(*check)
    assert done.code == 0 and "ok" in done.out, done.err


def test_check_validates_tls_files(cli: Callable[..., Any], tmp_path: Path) -> None:
    config = tmp_path / "server.yaml"
    files = {name: tmp_path / name for name in ("ca.crt", "a.crt", "a.key")}
    ca, cert, key = files.values()
    config.write_text(
        f"cluster: {{name: prod}}\nnode: {{name: a}}\n"
        f"tls: {{ca_file: {ca}, cert_file: {cert}, key_file: {key}}}\n"
    )
    check = ("config", "check", "--config", config)
    done = cli(*check)
    assert done.code == 2 and f"tls.ca_file {ca}: no such file" in done.err
    assert cli("tls", "init", "--cluster", "prod", "--out", tmp_path).code == 0
    for node in "ab":
        assert cli("tls", "issue", "--node", node, "--ca", tmp_path).code == 0
    done = cli(*check)
    assert (done.code, done.out) == (0, f"{config}: ok\n"), done.err
    (tmp_path / "b.key").replace(key)
    done = cli(*check)
    assert done.code == 2
    assert f"tls.key_file {key} is not the key of tls.cert_file {cert}" in done.err


def test_show_prints_defaults_and_origins_and_hides_secrets(
    cli: Callable[..., Any], config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    for words in ([], ["-o", "json"], ["--origin"]):
        done = cli("config", "show", *words)
        assert done.code == 0 and "hush-hush" not in done.out + done.err
    shown = json.loads(cli("config", "show", "-o", "json").out)
    assert shown["raft"]["election_timeout_ms"] == 1000
    origins = json.loads(cli("config", "show", "--origin", "-o", "json").out)
    by_key = {row["key"]: row["origin"] for row in origins}
    assert by_key["raft.listen"] == f"{config}:3"
    assert by_key["api.listen"] == "default"
    assert by_key["backup.storage[0].bucket"] == f"{config}:5"
    assert by_key["--config"] == "environment HEROCTL_CONFIG"


FULL = """\
cluster: {name: prod, bootstrap_expect: 2}
node: {name: a, data_dir: TMP/data}
raft:
  {listen: "0.0.0.0:7501", advertise: "10.0.0.1:7501", peers: {b: "10.0.0.2:7501"}}
api: {listen: "0.0.0.0:7500", socket: TMP/sock}
tls: {ca_file: TMP/ca.crt, cert_file: TMP/a.crt, key_file: TMP/a.key}
secrets: {key_file: TMP/backup.key}
limits: {api_threads: 8}
log: {level: debug, format: json}
backup:
  enabled: true
  schedule: "15 */6 * * *"
  timezone: Europe/Lisbon
  jitter: 30
  keep: {daily: 7}
  max_age_hours: 26
  encryption_key_file: TMP/backup.key
  storage:
    - {type: s3, bucket: abc, access_key_id: A, secret_access_key: hush, prefix: x/}
    - {type: local, path: TMP/copies, offsite: true, medium: tape}
  test_restore: {enabled: true, target: staging}
alerts:
  - {type: webhook, name: chat, url: "https://hush.example.org"}
  - {type: smtp, name: mail, server: "mail.example.org:587", sender: a@b.example, to: [c@d.example]}
clusters: {staging: {addr: "https://10.1.0.1:7100", token_file: TMP/token}}
drill: {may_be_wiped: true, token_file: TMP/token}
"""


@pytest.mark.parametrize("text", ["{}", FULL], ids=["defaults", "full"])
def test_show_output_is_a_valid_configuration(
    cli: Callable[..., Any], tmp_path: Path, text: str
) -> None:
    """Secrets are hidden, and `config check` warns where they must be filled in."""
    assert cli("tls", "init", "--cluster", "prod", "--out", tmp_path).code == 0
    assert cli("tls", "issue", "--node", "a", "--ca", tmp_path).code == 0
    assert cli("key", "generate", tmp_path / "backup.key").code == 0
    config = tmp_path / "server.yaml"
    copy = tmp_path / "copy.yaml"
    config.write_text(text.replace("TMP", str(tmp_path)))
    config.chmod(0o600)
    first = cli("config", "show", "--config", config)
    assert first.code == 0, first.err
    copy.write_text(first.out)
    done = cli("config", "check", "--config", copy)
    assert done.code == 0, done.err
    for key in ("backup.storage[0].secret_access_key", "alerts[0].url"):
        assert (f"warning: {key} is (hidden)" in done.err) is (text == FULL), done.err
    assert cli("config", "show", "--config", copy).out == first.out


def test_show_reports_values_that_come_from_the_environment(
    cli: Callable[..., Any], config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SITE", "lisbon")
    monkeypatch.setenv("HEROCTL_TOKEN", "hush-token")
    config.write_text(
        TEXT.replace("prod", '"${SITE}-1"').replace("hush-hush", '"${HEROCTL_TOKEN}"')
    )
    done = cli("config", "show", "--origin", "--config", config, "-o", "json")
    rows = {row["key"]: (row["value"], row["origin"]) for row in json.loads(done.out)}
    assert rows["--config"] == (str(config), "flag")
    assert rows["cluster.name"] == ("lisbon-1", f"environment SITE by {config}:1")
    assert rows["HEROCTL_TOKEN"] == ("(hidden)", "environment")
    secret = rows["backup.storage[0].secret_access_key"]
    assert secret == ("(hidden)", f"environment HEROCTL_TOKEN by {config}:5")
    assert "hush" not in done.out


def test_schema_is_json_schema_with_descriptions(cli: Callable[..., Any]) -> None:
    schema = json.loads(cli("config", "schema").out)
    assert schema["$schema"].startswith("https://json-schema.org/")
    assert schema["additionalProperties"] is False
    log = schema["$defs"]["Log"]["properties"]["level"]
    assert log["enum"] == ["debug", "info", "warning", "error"] and log["description"]
    storage = schema["$defs"]["Backup"]["properties"]["storage"]
    assert storage["anyOf"][0] == {"$ref": "#/$defs/Storage"}, "one, without a list"
