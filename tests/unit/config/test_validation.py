"""Tests for well-formed server.yaml values that are rejected or cause a warning."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path

import pytest

from heroctl_core.config import load, model
from heroctl_core.errors import ConfigError
from tests.harness.config_files import list_config_errors, write_config


@pytest.mark.parametrize("key", ["raft", "api"])
@pytest.mark.parametrize(
    "address", ["0.0.0.0:7500", "10.0.0.1:7500", "[::]:7500", "example.org:7500"]
)
def test_non_loopback_listener_requires_tls(tmp_path: Path, key: str, address: str) -> None:
    (line,) = list_config_errors(tmp_path, f"{key}: {{listen: '{address}'}}")
    assert f"{key}.listen" in line and "needs TLS" in line
    with pytest.raises(ConfigError, match="needs TLS"):
        model.Config(**{key: {"raft": model.Raft, "api": model.Api}[key](listen=address)})


@pytest.mark.parametrize(
    "address", ["127.0.0.1:7500", "[::1]:7500", "localhost:7500", "127.9.9.9:1"]
)
def test_loopback_listeners_are_allowed(tmp_path: Path, address: str) -> None:
    assert (
        load.load(write_config(tmp_path, f"raft: {{listen: '{address}'}}")).raft.listen == address
    )


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("https://10.1.0.1:7100", None),
        ("https://staging.example.org:7100", None),
        ("127.0.0.1:7100", None),
        ("https://proxy.example.org/staging", None),
        (
            "10.1.0.1:7100",
            "needs TLS; allowed: a loopback address, as in 127.0.0.1:7100, or https:",
        ),
        ("10.1.0.1", "is not a valid address; allowed: https://HOST:PORT"),
        ("unix:/run/heroctl.sock", "is not a valid address; allowed: https://HOST:PORT"),
    ],
)
def test_cluster_address_must_use_tls_or_loopback(
    tmp_path: Path, address: str, expected: str | None
) -> None:
    text = f"clusters: {{staging: {{addr: '{address}'}}}}"
    if expected is None:
        assert load.load(write_config(tmp_path, text)).clusters["staging"].addr == address
    else:
        (line,) = list_config_errors(tmp_path, text)
        assert "clusters.staging.addr" in line and expected in line, line


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("cluster: {bootstrap_expect: 3}\nraft: {peers: {b: '127.0.0.1:2'}}", "1:29: cluster.boot"),
        ("raft: {peers: {b: '127.0.0.1:2', c: '127.0.0.1:2'}}", "of two nodes, b and c"),
        ("node: {name: a}\nraft: {peers: {b: '127.0.0.1:7101'}}", "of two nodes, a and b"),
        (
            "api: {listen: '127.0.0.1:7101'}",
            "1:15: api.listen: 127.0.0.1:7101 is also the address of",
        ),
        ("node: {name: a}\nraft: {advertise: '127.0.0.1:9', peers: {a: '127.0.0.1:8'}}", "a is at"),
    ],
)
def test_inconsistent_values_are_rejected(tmp_path: Path, text: str, expected: str) -> None:
    (line,) = list_config_errors(tmp_path, text)
    assert expected in line, line


@pytest.mark.parametrize(
    ("blocks", "is_expected"),
    [
        ("raft: {listen: '10.0.0.1:7101', peers: {b: '10.0.0.2:7101'}}", True),
        ("raft: {listen: '0.0.0.0:7101', advertise: 'a.example.org:7101'}", True),
        ("raft: {listen: '10.0.0.1:7101'}\napi: {socket: /run/a.sock}", True),
        ("raft: {listen: '10.0.0.1:7101'}\napi: {listen: '10.0.0.1:7100'}", False),
        ("raft: {listen: '10.0.0.1:7101'}\napi: {listen: '127.0.0.1:7100'}", False),
        ("raft: {listen: '127.0.0.1:7101', peers: {b: 'localhost:7102'}}", False),
    ],
)
def test_missing_api_listen_on_several_machines_is_a_warning(
    tmp_path: Path, blocks: str, is_expected: bool
) -> None:
    """Clients of other machines could not connect. An explicit loopback address is deliberate."""
    tls = "tls: {ca_file: /ca.crt, cert_file: /a.crt, key_file: /a.key}"
    loaded = load.load_with_origins(write_config(tmp_path, f"node: {{name: a}}\n{tls}\n{blocks}"))
    assert any("api.listen is not set" in line for line in loaded.warnings) is is_expected


def test_listen_port_that_differs_from_own_peer_entry_warns(tmp_path: Path) -> None:
    """Setting raft.advertise shows that the port mapping is deliberate."""
    text = (
        "node: {name: b}\nraft: {listen: '127.0.0.1:3', peers: {a: '127.0.0.1:1', b: '127.0.0.1:2'}"
    )
    warnings = load.load_with_origins(write_config(tmp_path, text + "}")).warnings
    assert any("raft.listen has port 3" in w and "127.0.0.1:2" in w for w in warnings), warnings
    mapped = load.load_with_origins(write_config(tmp_path, text + ", advertise: '127.0.0.1:2'}"))
    assert not any("raft.listen" in warning for warning in mapped.warnings)


def test_backups_without_key_or_storage_cause_warnings(tmp_path: Path) -> None:
    loaded = load.load_with_origins(write_config(tmp_path, "backup: {enabled: true}"))
    assert [w.split(" without ")[1].split(":")[0] for w in loaded.warnings] == [
        "backup.encryption_key_file", "backup.storage",
    ]  # fmt: skip
    assert loaded.origins == {"backup.enabled": f"{tmp_path}/server.yaml:1"}


@pytest.mark.parametrize(
    ("schedule", "days", "expected"),
    [
        ("0 3 * * *", 2, False),
        ("0 3 * * *", 1, True),
        ("0 3 * * 0", 14, False),
        ("0 3 * * 0", 7, True),
        ("30 2 1 * *", 30, True),
    ],
)
def test_retention_shorter_than_two_intervals_warns(
    tmp_path: Path, schedule: str, days: int, *, expected: bool
) -> None:
    text = f"backup: {{enabled: true, schedule: {schedule}, retention_days: {days}}}"
    warnings = load.load_with_origins(write_config(tmp_path, text)).warnings
    assert any("only backup.keep_at_least (3) keeps them" in line for line in warnings) is expected


def test_interval_of_one_day_is_singular(tmp_path: Path) -> None:
    path = write_config(tmp_path, "backup: {enabled: true, retention_days: 1}")
    assert "up to 1 day apart" in str(load.load_with_origins(path).warnings)


@pytest.mark.parametrize("milliseconds", [99, 60_001])
def test_model_rejects_election_timeout_out_of_range(
    milliseconds: int,
) -> None:
    assert model.Config(raft=model.Raft(election_timeout_ms=100)).raft.election_timeout_ms == 100
    with pytest.raises(ConfigError, match=f"is {milliseconds}; allowed: 100 to 60000"):
        model.Config(raft=model.Raft(election_timeout_ms=milliseconds))


@pytest.mark.parametrize(
    ("channel", "expected"),
    [
        ("type: webhook, url: nonsense", "https:// or http://"),
        ("type: slack, url: 'ftp://hooks.example.org/s3cret'", "https:// or http://"),
        ("type: webhook, url: 'https:///s3cret'", "https:// or http://"),
        ("type: apprise, url: nonsense", "as in ntfy://TOPIC"),
    ],
)
def test_invalid_channel_url_is_rejected_without_echoing_it(
    tmp_path: Path, channel: str, expected: str
) -> None:
    (line,) = list_config_errors(tmp_path, f"alerts: [{{name: chat, {channel}}}]")
    assert expected in line and "nonsense" not in line and "s3cret" not in line


@pytest.mark.parametrize(
    ("storage", "expected"),
    [
        ("type: local", "needs the key path"),
        ("type: local, path: /srv, prefix: prod/", "type local does not accept prefix"),
        ("type: s3, bucket: abc, access_key_id: AKIA", "must be set together"),
        (
            "type: s3, bucket: 's3://name'",
            "'s3://name' is not a bucket name; allowed: only the name",
        ),
        ("type: s3, bucket: name/sub", "'name/sub' is not a bucket name; allowed: only the name"),
        ("type: s3, bucket: https://s3.example.org/name", "is not a bucket name"),
        ("type: s3, bucket: 'my backups'", "'my backups' is not a bucket name"),
        ("type: s3, bucket: abc, provider: r2", "r2 needs the key endpoint_url"),
        ("type: s3, bucket: abc, provider: b2", "b2 needs the key region or endpoint_url"),
        ("type: s3, bucket: abc, proxy_url: 'http://me:secret@proxy'", "without a user"),
        ("type: s3, bucket: abc, endpoint_url: s3.example.org", "allowed: https:// or http://"),
        ("type: s3, bucket: abc, endpoint_url: 'https://'", "allowed: https:// or http://"),
        ("type: s3, bucket: abc, region: 'us-east-2 '", "allowed: letters, digits and '-'"),
    ],
)
def test_invalid_destination_is_rejected(tmp_path: Path, storage: str, expected: str) -> None:
    (line,) = list_config_errors(tmp_path, f"backup: {{storage: {{{storage}}}}}")
    assert expected in line


@pytest.mark.parametrize(
    ("second", "expected"),
    [
        ("{type: local, name: near, path: /mnt/b}", "near is the name of two destinations"),
        ("{type: local, name: far, path: /mnt/a}", "near and far are the same location"),
        (
            "{type: local, path: /var/lib/heroctl/backups}",
            "data directory and local-2 are the",
        ),
    ],
)
def test_duplicate_destination_name_or_location_is_rejected(
    tmp_path: Path, second: str, expected: str
) -> None:
    """Otherwise one destination would hide the failure of the other."""
    first = "{type: local, name: near, path: /mnt/a}"
    (line,) = list_config_errors(tmp_path, f"backup:\n  storage: [{first}, {second}]")
    assert line.startswith("2:") and expected in line


def test_destination_can_be_given_as_the_fields_of_its_dataclass(tmp_path: Path) -> None:
    storage = model.Storage(type="s3", name="far", bucket="backups")
    keys = {name: value for name, value in asdict(storage).items() if value is not None}
    file = write_config(tmp_path, json.dumps({"backup": {"storage": [keys]}}))
    assert load.load(file).backup.storage[0].bucket == "backups"
