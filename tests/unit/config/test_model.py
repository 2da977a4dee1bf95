"""The declarations in config/model.py are consistent, and each kind of rule has an exact error."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from heroctl_core.config import model
from heroctl_core.config.flatten import to_json_tree
from heroctl_core.config.keys import KEYS
from heroctl_core.config.load import load
from heroctl_core.config.secret_paths import SECRET_KEYS
from heroctl_core.errors import ConfigError

S3 = "backup: {storage: {type: s3, %s}}"
ERRORS = {
    "log: {level: loud}": "1:14: log.level: is 'loud'; allowed: 'debug', 'info', 'warning' or "
    "'error'",
    "log: {levl: info}": "1:7: log.levl: unknown key; did you mean level?; "
    "allowed: level, format, requests",
    "log: [info]": "1:6: log: is a list; allowed: a mapping",
    "node: {name: 1.10}": "1:14: node.name: is 1.10; allowed: text: quote this",
    "node: {data_dir: 5}": "1:18: node.data_dir: is 5; allowed: text",
    "node: {data_dir: d}": "1:18: node.data_dir: 'd' is not an absolute path; it must start with /",
    "backup: {jitter: -1}": "1:18: backup.jitter: is -1; allowed: 0 or more",
    "backup: {jitter: 86401}": "1:18: backup.jitter: is 86401; allowed: 86400 or less",
    "backup: {jitter: true}": "1:18: backup.jitter: is True; allowed: a whole number",
    "backup: {jitter: '1'}": "1:18: backup.jitter: is '1'; allowed: a whole number, without quotes",
    "backup: {jitter: null}": "1:18: backup.jitter: is empty; allowed: a whole number",
    "backup: {enabled: 1}": "1:19: backup.enabled: is 1; allowed: true or false",
    f"backup: {{encryption_recipients: {['a'] * 17}}}": "1:33: backup.encryption_recipients: has "
    "17 items; allowed: 16 or fewer",
    "raft: {peers: {n2: 5}}": "1:20: raft.peers.n2: is 5; allowed: text: quote this",
    "alerts: text": "1:9: alerts: is (hidden); allowed: a list",
    "alerts: [{type: smtp}]": "1:10: alerts[0].name: is missing",
    "alerts: [{type: slack, name: a}]": "1:10: alerts[0]: a channel of type slack needs the key "
    "url",
    S3 % "bucket: ab": "1:38: backup.storage.bucket: is 'ab'; allowed: 3 to 63 characters",
    S3 % 'bucket: abc, region: "a\\n"': "1:51: backup.storage.region: is (hidden); allowed: "
    "letters, digits and '-', as in us-east-2",
    S3 % "bucket: abc, secret_access_key: 12": "1:62: backup.storage.secret_access_key: is a "
    "secret of another type; allowed: text",
}


def write_config(directory: Path, text: str) -> Path:
    path = directory / "server.yaml"
    path.write_text(text, encoding="utf-8")
    path.chmod(0o600)
    return path


@pytest.mark.parametrize("text", ERRORS)
def test_invalid_value_has_one_exact_error(tmp_path: Path, text: str) -> None:
    path = write_config(tmp_path, text)
    with pytest.raises(ConfigError) as raised:
        load(path)
    assert raised.value.message == f"{path}:{ERRORS[text]}"


def test_every_default_passes_its_own_rules(tmp_path: Path) -> None:
    storage = model.Storage("s3", "near", bucket="backups")
    config = model.Config(backup=model.Backup(storage=(storage,), continuous=model.Continuous()))
    assert load(write_config(tmp_path, json.dumps(to_json_tree(config)))) == config


def test_every_secret_key_is_hidden_in_errors() -> None:
    secret_keys = {key.name for key in KEYS.values() if key.type is model.Secret}
    assert secret_keys and secret_keys <= SECRET_KEYS
