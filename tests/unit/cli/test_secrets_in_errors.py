"""No error message quotes a secret, wherever a typo has put it."""

from __future__ import annotations

import logging
import traceback
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.terminal import logs
from heroctl_core import Client, ControlPlane, HeroctlError
from heroctl_core.base.redaction import redact
from heroctl_core.config.model import Log
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.services.access_control.tokens import derive_accessor, format_token
from tests.harness.in_memory.memory_node import ServedNode

SECRET = "Zq7made-up"
TOKEN = format_token(derive_accessor("ci"), b"f\xae\xe6" * 10)  # These bytes are "Zq7m" in base64.
KEY = b64encode(b"f\xae\xe6" * 10 + b"xy").decode()
HEX_KEY = "0741" * 16
PRIVATE_KEY = "-----BEGIN PRIVATE KEY-----\nZq7m\n-----END PRIVATE KEY-----"
WEBHOOK = "https://hooks.invalid/services/Zq7m"


def reveals_secret(text: str) -> bool:
    """Return whether `text` contains any of this module's secrets."""
    return "zq7m" in text.lower() or "0741" in text or "741.5" in text


SECRET_DOCUMENTS = [
    f"name: a\nvalue: !{SECRET}",
    f"name: a\nvalue: !!{SECRET}",
    f"name: a\nvalue: !{SECRET} [x]",
    f"name: a\nvalue: *{SECRET}",
    f"name: a\nvalue: #{SECRET}",
    f"name: a\nvalue: {{{SECRET}}}",
    f"name: a\nvalue: {{{SECRET}: 010}}",
    f"name: a\nvalue: x\n{SECRET}:",
    f"name: a\n  value:{SECRET}",
    f"name:\n  value: {SECRET}",
    f"{{name: a, value:{SECRET}}}",
    f"{{name: a, value={SECRET}}}",
    f"{{name: a, value: x,{SECRET}}}",
    f"{{name: a value:{SECRET}}}",
    f'{{"name": "a", "value": "x", "{SECRET}": null}}',
    f'{{"name": "a", "value": {{"{SECRET}": 1, "{SECRET}": 2}}}}',
    f"value={SECRET}",
    "name: a\nvaleu: 0741",
    "name: a\nvalue: [0741]",
    "name: a\nvalue_base64: 0741",
    "name: a\npin: 741.50",
    "name: a\nvalue: x\n0741: y",
]


def test_secret_documents(served: ServedNode, cli: Any) -> None:
    for text in SECRET_DOCUMENTS:
        with_kind = text[:-1] + ', "kind": "secret"}' if text[0] == "{" else f"kind: secret\n{text}"
        for done in (
            cli("secret", "put", "-f", "-", stdin=text),
            cli("apply", "-f", "-", stdin=with_kind),
        ):
            assert done.code == 2 and not reveals_secret(done.err), (text, done.err)
    assert served.node.secrets.list() == []


def test_command_line_arguments(served: ServedNode, cli: Any) -> None:
    for words in [
        ["secret", "put", "a", SECRET],
        ["secret", "put", "a", "zq7m"],
        ["secret", "put", "a", "-0741"],
        ["secret", "put", "a", f"--{SECRET}"],
        ["secret", "put", "a", f"-o{SECRET}"],
        ["secret", "put", "a", f"--value={SECRET}"],
        ["secret", "put", "a", "--expect", SECRET],
        ["secret", "put", "a", "--from-file", SECRET],
        ["secret", "put", "-f", SECRET],
        ["secret", f"a={SECRET}"],
        ["secret", "get", "a", "--value", SECRET],
        ["status", SECRET],
        ["status", "--addr", f"https://ana:{SECRET}@127.0.0.1:1"],
        ["status", "--addr", f"ana:{SECRET}@127.0.0.1"],
        ["status", "--addr", f"http://127.0.0.1:1/?token={SECRET}"],
        ["snapshot", "verify", f"s3://ana:{SECRET}@bucket/a.tar.gz"],
        ["status", "--context", TOKEN],
        [TOKEN],
        ["acl", "token", "get", TOKEN],
        ["acl", "can", "--token", TOKEN, "read", "job/web"],
        ["key", "recipient", KEY],
        ["key", "recipient", HEX_KEY],
        ["key", "confirm", HEX_KEY],
    ]:
        done = cli(*words)
        assert done.code != 0 and not reveals_secret(done.err), (words, done.err)


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("HEROCTL_TOKEN_FILE", TOKEN),
        ("HEROCTL_TOKEN_FILE", f"/etc/heroctl/{SECRET}"),
        ("HEROCTL_TOKEN", f'"{TOKEN}"'),
        ("HEROCTL_ADDR", f"https://ana:{SECRET}/x@127.0.0.1:1"),
        ("HEROCTL_ADDR", TOKEN),
    ],
)
def test_environment(cli: Any, monkeypatch: pytest.MonkeyPatch, variable: str, value: str) -> None:
    monkeypatch.setenv("HEROCTL_ADDR", "127.0.0.1:1")
    monkeypatch.setenv(variable, value)
    done = cli("status")
    assert done.code == 2 and not reveals_secret(done.err), done.err


def test_server_configuration(cli: Any, write: Any) -> None:
    s3 = "backup:\n  storage: {type: s3, bucket: abc, access_key_id: k, %s}"
    for text in [
        s3 % f"secret_access_key:{SECRET}",
        s3 % f"secret_access_key: x,{SECRET}",
        s3 % f"secret_access_key: !{SECRET} ",
        s3 % f"secret_access_key: '${{UNSET:-{SECRET}}}'",
        s3 % "secret_acess_key: 0741",
        s3 % f"secret_access_key_file: {SECRET}",
        s3 % f"region: eu secret_access_key:{SECRET}",
        s3 % f"endpoint_url: 'ana:{SECRET}@host'",
        s3 % f"proxy_url: 'http://ana:{SECRET}@host:3128'",
        f"backup: {{storage: 's3://ana:{SECRET}@bucket'}}",
        f"backup: {{encryption_key_file: '{KEY}'}}",
        f"backup: {{encryption_key_file: '{HEX_KEY}'}}",
        f"backup: {{encryption_recipients: ['{HEX_KEY}']}}",
        f"secrets: {SECRET}",
        f"alerts: {WEBHOOK}",
        f"alerts: ['{WEBHOOK}']",
        f"alerts:\n- {WEBHOOK}:",
        f"alerts: [{{type: slack, name: '{WEBHOOK}'}}]",
        f"alerts: [{{type: slack, name: a, url_file: '{WEBHOOK.lower()}'}}]",
        f"alerts: [{{type: smtp, name: a, server: 'ana:{SECRET}@host:25'}}]",
        "alerts: [{type: smtp, name: a, password_file: zq7m}]",
        f"clusters: {{a: {{addr: 'https://ana:{SECRET}@host:1'}}}}",
        f"drill: {{token_file: {TOKEN}}}",
        f"tls: {{key_file: {PRIVATE_KEY!r}}}".replace("'", '"'),
    ]:
        path = write("server.yaml", text)
        path.chmod(0o600)
        done = cli("config", "check", "--config", path)
        message = done.err.replace(str(path), "")
        assert done.code == 2 and not reveals_secret(message), (text, message)


def test_config_show_hides_misplaced_secrets(
    cli: Any, write: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", TOKEN)
    storage = f"{{type: s3, bucket: abc, endpoint_url: 'https://ana:{SECRET}@s3.invalid'}}"
    path = write("server.yaml", f"backup: {{storage: {storage}}}")
    done = cli("config", "show", "--origin", "--config", path)
    assert "https://(hidden)@s3.invalid" in done.out and "Zq7m" not in done.out


def test_http_bodies(served: ServedNode) -> None:
    bodies: list[dict[str, object]] = [
        {f"value:{SECRET}": None},
        {"value": "x", "zq7m": None},
        {"name": {"value": SECRET}},
        {"name": f"a value:{SECRET}"},
        {"kind": f"secret value:{SECRET}"},
        {"value": [SECRET]},
        {"value_base64": SECRET},
    ]
    with Client(f"unix:{served.socket}", fail_fast=True) as client:
        for body in bodies:
            with pytest.raises(HeroctlError) as caught:
                client.request("PUT", "/v1/secrets/a", body=body)
            assert not reveals_secret(caught.value.message), body


def test_python_tracebacks(served: ServedNode, tmp_path: Path) -> None:
    config = tmp_path / "server.yaml"
    config.write_text(f"secrets: {SECRET}\nlimits: {{api_threads: x}}", encoding="utf-8")
    calls: list[Callable[[], object]] = [
        lambda: Client(f"https://ana:{SECRET}@127.0.0.1:1"),
        lambda: Client(TOKEN),
        lambda: Client("127.0.0.1:1", token_file=TOKEN),
        lambda: load_key_file(KEY),
        lambda: load_key_file(HEX_KEY),
        lambda: ControlPlane.open(config),
        lambda: served.node.secrets.put(SECRET.encode(), "a"),  # type: ignore[arg-type]
        lambda: served.node.acl.tokens.get(TOKEN),
    ]
    for call in calls:
        with pytest.raises(HeroctlError) as caught:
            call()
        text = "".join(traceback.format_exception(caught.value))
        assert not reveals_secret(text.replace(str(tmp_path), "")), text


@pytest.mark.parametrize("log", [Log(format="text"), Log(format="json")])
def test_server_log(log: Log, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO), caplog.at_level(logging.INFO, "heroctl"):
        logs.apply_log_config(log, node="n1")
        logging.getLogger("heroctl").info("GET /v1/jobs?t=%s", TOKEN, extra={"key": PRIVATE_KEY})
    assert "/v1/jobs?t=(hidden)" in caplog.text and not reveals_secret(caplog.text)


@pytest.mark.parametrize(
    "text",
    [
        "https://node-1:7100/v1/locks/ana@host",
        "https://node-1:7100,local@node-1",
        "s3://bucket/local@node-1",
        "heroctl_backup_exposure_seconds",
        f"sha256 is {'ab' * 32}",
    ],
)
def test_ordinary_text_is_not_redacted(text: str) -> None:
    assert redact(text) == text
