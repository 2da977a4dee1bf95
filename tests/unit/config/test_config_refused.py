"""Values of server.yaml that are well written and could not work: refused, or told as a warning."""

from __future__ import annotations

from pathlib import Path

import pytest
from test_config_load import mistakes, write

from heroctl_core.config import load, model
from heroctl_core.errors import ConfigError


@pytest.mark.parametrize("key", ["raft", "api"])
@pytest.mark.parametrize(
    "address", ["0.0.0.0:7500", "10.0.0.1:7500", "[::]:7500", "example.org:7500"]
)
def test_a_listener_beyond_loopback_is_refused(tmp_path: Path, key: str, address: str) -> None:
    """Without TLS nobody else may reach a listener; the message says that."""
    (line,) = mistakes(tmp_path, f"{key}: {{listen: '{address}'}}")
    assert f"{key}.listen" in line and "needs TLS" in line
    with pytest.raises(ConfigError, match="needs TLS"):
        model.Config(**{key: {"raft": model.Raft, "api": model.Api}[key](listen=address)})


@pytest.mark.parametrize(
    "address", ["127.0.0.1:7500", "[::1]:7500", "localhost:7500", "127.9.9.9:1"]
)
def test_loopback_listeners_are_allowed(tmp_path: Path, address: str) -> None:
    """All of 127/8, ::1 and localhost."""
    assert load.load(write(tmp_path, f"raft: {{listen: '{address}'}}")).raft.listen == address


@pytest.mark.parametrize(
    ("address", "said"),
    [
        ("https://10.1.0.1:7100", None),
        ("https://staging.example.org:7100", None),
        ("127.0.0.1:7100", None),
        ("https://proxy.example.org/staging", None),
        (
            "10.1.0.1:7100",
            "needs TLS; allowed: a loopback address, as in 127.0.0.1:7101, or https:",
        ),
        ("10.1.0.1", "is not a valid address; allowed: HOST:PORT"),
        ("unix:/run/heroctl.sock", "is not a valid address; allowed: HOST:PORT"),
    ],
)
def test_the_address_of_another_cluster(tmp_path: Path, address: str, said: str | None) -> None:
    """As a client takes it: over TLS, or on this machine. A wrong one is told here, and not by the
    restore test of next month."""
    text = f"clusters: {{staging: {{addr: '{address}'}}}}"
    if said is None:
        assert load.load(write(tmp_path, text)).clusters["staging"].addr == address
    else:
        (line,) = mistakes(tmp_path, text)
        assert "clusters.staging.addr" in line and said in line, line


@pytest.mark.parametrize(
    ("text", "said"),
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
def test_values_that_do_not_go_together_are_refused(tmp_path: Path, text: str, said: str) -> None:
    """Each value alone is fine; the combination can never work."""
    (line,) = mistakes(tmp_path, text)
    assert said in line, line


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
    loaded = load.load_with_origins(write(tmp_path, f"node: {{name: a}}\n{tls}\n{blocks}"))
    assert any("api.listen is not set" in line for line in loaded.warnings) is is_expected


def test_a_port_that_the_others_do_not_try_is_told(tmp_path: Path) -> None:
    """The own entry in raft.peers was forgotten when raft.listen was changed. Who maps the port
    says so with raft.advertise."""
    text = (
        "node: {name: b}\nraft: {listen: '127.0.0.1:3', peers: {a: '127.0.0.1:1', b: '127.0.0.1:2'}"
    )
    warnings = load.load_with_origins(write(tmp_path, text + "}")).warnings
    assert any("raft.listen has port 3" in w and "127.0.0.1:2" in w for w in warnings), warnings
    mapped = load.load_with_origins(write(tmp_path, text + ", advertise: '127.0.0.1:2'}"))
    assert not any("raft.listen" in warning for warning in mapped.warnings)


def test_what_cannot_work_as_expected_is_a_warning(tmp_path: Path) -> None:
    """`config check` prints it; the server starts."""
    loaded = load.load_with_origins(write(tmp_path, "backup: {enabled: true}"))
    assert [w.split(" without ")[1].split(":")[0] for w in loaded.warnings] == [
        "backup.encryption_key_file", "backup.storage",
    ]  # fmt: skip
    assert loaded.origins == {"backup.enabled": f"{tmp_path}/server.yaml:1"}


@pytest.mark.parametrize(
    ("schedule", "days", "told"),
    [
        ("0 3 * * *", 2, False),
        ("0 3 * * *", 1, True),
        ("0 3 * * 0", 14, False),
        ("0 3 * * 0", 7, True),
        ("30 2 1 * *", 30, True),
    ],
)
def test_a_retention_that_outlives_no_second_snapshot(
    tmp_path: Path, schedule: str, days: int, *, told: bool
) -> None:
    """Shorter than two intervals, it would leave nothing to choose from; the warning
    says what keeps some all the same."""
    text = f"backup: {{enabled: true, schedule: {schedule}, retention_days: {days}}}"
    warnings = load.load_with_origins(write(tmp_path, text)).warnings
    assert any("only backup.keep_at_least (3) keeps them" in line for line in warnings) is told


@pytest.mark.parametrize("milliseconds", [99, 60_001])
def test_an_election_timeout_that_cannot_work_is_refused(
    milliseconds: int,
) -> None:
    """A service that embeds a node builds the same values and gets the same refusal."""
    assert model.Config(raft=model.Raft(election_timeout_ms=100)).raft.election_timeout_ms == 100
    with pytest.raises(ConfigError, match=f"is {milliseconds}; allowed: 100 to 60000"):
        model.Config(raft=model.Raft(election_timeout_ms=milliseconds))


@pytest.mark.parametrize(
    ("channel", "told"),
    [
        ("type: webhook, url: nonsense", "https:// or http://"),
        ("type: slack, url: 'ftp://hooks.example.org/s3cret'", "https:// or http://"),
        ("type: webhook, url: 'https:///s3cret'", "https:// or http://"),
        ("type: apprise, url: nonsense", "as in ntfy://TOPIC"),
    ],
)
def test_a_channel_that_could_reach_nobody_is_refused(
    tmp_path: Path, channel: str, told: str
) -> None:
    """Not when the first alert is due. The address may be a secret, so it is not repeated."""
    (line,) = mistakes(tmp_path, f"alerts: [{{name: chat, {channel}}}]")
    assert told in line and "nonsense" not in line and "s3cret" not in line


@pytest.mark.parametrize(
    ("storage", "told"),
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
def test_a_destination_that_could_not_work_is_refused(
    tmp_path: Path, storage: str, told: str
) -> None:
    """What is missing or without effect is named before the first backup, not after the fire."""
    (line,) = mistakes(tmp_path, f"backup: {{storage: {{{storage}}}}}")
    assert told in line


@pytest.mark.parametrize(
    ("second", "told"),
    [
        ("{type: local, name: near, path: /mnt/b}", "near is the name of two destinations"),
        ("{type: local, name: far, path: /mnt/a}", "near and far are the same location"),
        (
            "{type: local, path: /var/lib/heroctl/backups}",
            "data directory and local-2 are the",
        ),
    ],
)
def test_two_destinations_are_two_copies(tmp_path: Path, second: str, told: str) -> None:
    """Otherwise one would hide that the other one fails."""
    first = "{type: local, name: near, path: /mnt/a}"
    (line,) = mistakes(tmp_path, f"backup:\n  storage: [{first}, {second}]")
    assert line.startswith("2:") and told in line
