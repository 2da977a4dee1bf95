"""Tests for the permissions and redaction of secrets and key files in server.yaml."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.base.files.secret_files import resolve_credential_path
from heroctl_core.config import load, model
from heroctl_core.config.arguments import parse_backup
from heroctl_core.config.shared import parse_blocks
from heroctl_core.crypto.keys import BackupKey
from tests.harness.config_files import list_config_errors, write_config

S3 = "backup: {{storage: {{type: s3, bucket: abc, access_key_id: AKIA, secret_access_key: {} }}}}"


def test_inline_secret_in_a_world_readable_file_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HERO_TEST", "s3cret")
    (line,) = list_config_errors(tmp_path, S3.format("hush-hush"), mode=0o604)
    assert "others can read this file" in line and "hush-hush" not in line
    assert load.load(write_config(tmp_path, S3.format("hush-hush"), 0o640))
    assert load.load(write_config(tmp_path, S3.format("'${HERO_TEST}'"), 0o644))


@pytest.mark.parametrize("value", ["0777", "12345678", "NO", "[hunter2]"])
def test_secret_never_appears_in_an_error(tmp_path: Path, value: str) -> None:
    lines = list_config_errors(tmp_path, S3.format(value))
    assert not any(value in line or "hunter2" in line for line in lines), lines


def test_url_password_never_appears_in_an_error(tmp_path: Path) -> None:
    storage = "{type: s3, bucket: abc, proxy_url: 'http://me:hush-hush@proxy:3128'}"
    (line,) = list_config_errors(tmp_path, f"backup: {{storage: {storage}}}")
    assert "proxy_url: is 'http://(hidden)@proxy:3128'" in line


def test_secret_never_appears_in_repr(tmp_path: Path) -> None:
    config = load.load(write_config(tmp_path, S3.format("hush-hush")))
    assert "hush-hush" not in repr(config)
    assert config.backup.storage[0].secret_access_key == model.Secret("hush-hush")


@pytest.mark.parametrize("mode", [0o640, 0o604])
def test_key_file_readable_by_others_is_rejected(tmp_path: Path, mode: int) -> None:
    key = tmp_path / "backup.key"
    key.write_text("x")
    key.chmod(mode)
    (line,) = list_config_errors(tmp_path, f"backup:\n  encryption_key_file: {key}")
    assert line.startswith("2:24: backup.encryption_key_file") and "chmod 600" in line
    key.chmod(0o600)
    assert load.load(tmp_path / "server.yaml").backup.encryption_key_file == (key,)


def test_key_file_is_accepted_with_systemd_credentials(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """systemd sets the mode of credential files itself."""
    credentials = tmp_path / "credentials"
    credentials.mkdir()
    for folder in (tmp_path, credentials):
        (folder / "backup.key").write_text("a key")
        (folder / "backup.key").chmod(0o644)
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(credentials))
    text = f"backup: {{encryption_key_file: [{tmp_path}/backup.key]}}"
    (configured,) = load.load(write_config(tmp_path, text)).backup.encryption_key_file
    assert resolve_credential_path(configured) == credentials / "backup.key"
    assert resolve_credential_path(tmp_path / "vault/backup.key") == tmp_path / "vault/backup.key"
    shared, argument = tmp_path / "shared/backup.key", tmp_path / "argument/backup.key"
    parse_blocks({"alerts": [{"type": "webhook", "name": "chat", "url_file": str(shared)}]})
    assert resolve_credential_path(shared) == credentials / "backup.key"
    parse_backup({"storage": tmp_path}, key_file=argument)
    assert resolve_credential_path(argument) == argument


def test_recipients_are_validated_on_load(tmp_path: Path) -> None:
    """A typo would make backups unreadable. With only recipients, secrets need their own key."""
    recipient = str(BackupKey(bytes(32)).recipient)
    key = "secrets: {key_file: /etc/heroctl/secrets.key}\n"
    text = f"{key}backup:\n  encryption_recipients: [{recipient}]"
    assert load.load(write_config(tmp_path, text)).backup.encryption_recipients == (recipient,)
    (line,) = list_config_errors(tmp_path, text.replace(recipient, recipient[::-1]))
    assert line.startswith("3:27: backup.encryption_recipients") and "key recipient" in line
    (line,) = list_config_errors(tmp_path, text.removeprefix(key))
    assert line.startswith("2:") and "secrets.key_file" in line
