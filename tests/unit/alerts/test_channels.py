"""Tests for notification channels against real servers."""

from __future__ import annotations

import base64
import hmac
import logging
import socket
import ssl
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.alerts import channels, message
from heroctl_core.alerts.message import REMIND_MS, AlertMessage, Event, Notice, NotificationChannel
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import AlertChannel, Secret
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.crypto.pki import CA_CERTIFICATE, create_ca, issue_certificate
from heroctl_core.errors import ChannelError
from heroctl_core.node.monitoring.alert_service import open_channel
from heroctl_core.values.alerts import Alert, Severity
from tests.harness.servers.smtp_receiver import Mailbox, mailbox, private
from tests.harness.servers.webhook_receiver import run_webhook_receiver

OVERDUE = Alert(
    "backup_overdue", "", Severity.CRITICAL, "no snapshot for <49> hours\r\nBcc: x", "look"
)
FAILED = Alert("copy_failed", "far", Severity.WARNING, "far: é" + "x" * 600, "look there")
SINCE_MS = 1_790_000_000_000
MESSAGE = AlertMessage(
    "prod",
    "n1",
    SINCE_MS + 60_000,
    (Notice(Event.BEGINS, OVERDUE, SINCE_MS), Notice(Event.ENDED, FAILED, SINCE_MS, SINCE_MS + 1)),
)


def web(url: str, kind: str = "webhook", **keys: Path) -> NotificationChannel:
    return open_channel(AlertChannel(kind, "chat", url=Secret(url), **keys))  # type: ignore[arg-type]


def test_webhook_payload_is_json_with_stable_keys() -> None:
    with run_webhook_receiver() as receiver:
        web(receiver.url).send(MESSAGE)
    (payload,) = receiver.payloads
    assert (payload["cluster"], payload["node"], payload["time"]) == (
        "prod",
        "n1",
        "2026-09-21T14:14:20Z",
    )
    begins, ended = payload["alerts"]
    assert begins == {
        "event": "begins", "name": "backup_overdue", "subject": "", "severity": "critical",
        "text": "no snapshot for <49> hours Bcc: x", "action": "look",
        "since": "2026-09-21T14:13:20Z", "until": None,
    }  # fmt: skip
    assert (ended["event"], ended["subject"], len(ended["text"])) == ("ended", "far", 500)


def test_signature_follows_standard_webhooks(tmp_path: Path) -> None:
    key = base64.b64decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
    example = channels.build_signature_headers(
        key, "msg_p5jXN8AQM9LwM0D4loKWxJek", 1_614_265_330, b'{"test": 2432232314}'
    )
    assert example["webhook-signature"] == "v1,5tatmeHZX9+MEe0BLpRnAkuTnprszSui32iw1yJCu8s="

    path = tmp_path / "hook.key"
    generate_key_file(path)
    with run_webhook_receiver() as receiver:
        for _ in range(2):
            web(receiver.url, signing_key_file=path).send(MESSAGE)
    first, second = receiver.headers
    assert first["webhook-id"] == second["webhook-id"]  # This reveals duplicates.
    reminder = replace(MESSAGE, notices=(Notice(Event.HOLDS, OVERDUE, SINCE_MS),))
    later = replace(reminder, time_ms=reminder.time_ms + REMIND_MS[Severity.CRITICAL])
    assert reminder.message_id != later.message_id
    signed = f"{first['webhook-id']}.{first['webhook-timestamp']}.".encode() + receiver.bodies[0]
    digest = hmac.digest(base64.b64decode(path.read_text()), signed, "sha256")
    assert first["webhook-signature"] == "v1," + base64.b64encode(digest).decode()


def test_signing_key_may_have_a_prefix_and_line_breaks(tmp_path: Path) -> None:
    path = tmp_path / "hook.key"
    for key in (bytes(range(60)), base64.b64decode("ab" * 32)):
        text = base64.encodebytes(key).decode()
        path.write_bytes(f"whsec_{text}".replace("\n", "\r\n").encode("utf-8-sig"))
        path.chmod(0o600)
        with run_webhook_receiver() as receiver:
            web(receiver.url, signing_key_file=path).send(MESSAGE)
        (head,) = receiver.headers
        signed = f"{head['webhook-id']}.{head['webhook-timestamp']}.".encode() + receiver.bodies[0]
        digest = hmac.digest(key, signed, "sha256")
        assert head["webhook-signature"] == "v1," + base64.b64encode(digest).decode()


def test_slack_text_is_escaped() -> None:
    with run_webhook_receiver() as receiver:
        web(receiver.url, "slack").send(MESSAGE)
    text = receiver.payloads[0]["text"]
    assert list(receiver.payloads[0]) == ["text"]
    assert text.startswith("*[heroctl prod] critical: no snapshot for &lt;49&gt; hours Bcc: x")


@pytest.mark.parametrize("status", [302, 404, 500])
def test_only_a_success_status_counts_as_delivered(status: int) -> None:
    with (
        run_webhook_receiver(status) as receiver,
        pytest.raises(ChannelError, match=f"the response was {status}"),
    ):
        web(receiver.url).send(MESSAGE)
    assert len(receiver.bodies) == 1


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (b"channel_is_archived", ": channel_is_archived"),
        (b"no_service\r\n", ": no_service"),
        (b"Cannot POST /T000/s3cret", ""),
        (b"no_hook_s3cret", ""),
        (b"secret_path", ""),
        (b"secret_password", ""),
        (b"no_service\x1b[2J\xff", ""),
        (b"long_" + b"a" * 1000, ""),
    ],
    ids=lambda value: repr(value[:20]),
)
def test_only_an_error_code_of_the_response_is_shown(body: bytes, reason: str) -> None:
    with run_webhook_receiver(410) as receiver, pytest.raises(ChannelError) as caught:
        receiver.response_body = body
        url = receiver.url.replace("://", "://ops:secret_password@") + "/secret_path"
        web(url, "slack").send(MESSAGE)
    assert caught.value.message == f"the response was 410 Gone{reason}"


def test_unreadable_response_body_does_not_hide_the_status() -> None:
    headers = {"Transfer-Encoding": "chunked", "Retry-After": "30"}
    with run_webhook_receiver(429, headers) as receiver, pytest.raises(ChannelError) as caught:
        web(receiver.url, "slack").send(MESSAGE)
    assert caught.value.message == "the response was 429 Too Many Requests"
    assert caught.value.retry_after_s == 30


def test_retry_after_header_is_parsed_and_capped() -> None:
    for header, seconds in (("30", 30), ("999999", 3_600), ("Wed, 23 Dec 2026 19:00:00 GMT", 0)):
        with (
            run_webhook_receiver(429, {"Retry-After": header}) as receiver,
            pytest.raises(ChannelError) as caught,
        ):
            web(receiver.url, "slack").send(MESSAGE)
        assert caught.value.retry_after_s == seconds


def test_timeout_and_refused_connection_are_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channels, "CHANNEL_TIMEOUT_S", 0.2)
    with run_webhook_receiver(None) as receiver, pytest.raises(ChannelError, match="timed out"):
        web(receiver.url).send(MESSAGE)
    with pytest.raises(ChannelError, match="connection refused"):
        web(receiver.url).send(MESSAGE)
    assert message.CHANNEL_TIMEOUT_S <= 10


@pytest.mark.parametrize("kind", ["webhook", "slack", "apprise"])
@pytest.mark.parametrize(
    "url",
    [
        "http://127.0.0.1:{port}/T000/s3cret",
        "http://127.0.0.1:{port}/T000/s3cret with blank",
        "http://user:s3cret@127.0.0.1:port/",
        "http://[s3cret",
        "https:///s3cret",
        "file:///s3cret",
        "s3cret",
        "json://user:s3cret@127.0.0.1:{port}/s3cret",
        "nonsense://s3cret",
        "",
    ],
)
@pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")  # Apprise imports it.
def test_url_never_appears_in_errors_or_logs(
    kind: str, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Anyone who knows a webhook URL can post to it."""
    caplog.set_level(logging.INFO)
    channel = web(url.format(port=find_free_ports(1)[0]), kind)
    with pytest.raises(ChannelError) as caught:
        channel.send(MESSAGE)
    error: BaseException | None = caught.value
    assert error.message  # type: ignore[union-attr]
    while error is not None:
        assert "s3cret" not in str(error)
        error = error.__cause__
    assert "s3cret" not in caplog.text + repr(channel)


@pytest.mark.parametrize("kind", ["webhook", "slack"])
@pytest.mark.parametrize(
    ("written", "sent"),
    [
        ("ops:s3cret", "ops:s3cret"),
        ("ops%40example.org:s3cret%2F%23%C3%A9", "ops@example.org:s3cret/#é"),
        ("ops:[s3cret]:a@b", "ops:[s3cret]:a@b"),
        ("s3cret", "s3cret:"),
    ],
)
def test_credentials_in_url_are_sent_as_basic_authentication(
    kind: str, written: str, sent: str
) -> None:
    with run_webhook_receiver() as receiver:
        channel = web(receiver.url.replace("://", f"://{written}@"), kind)
        channel.send(MESSAGE)
        receiver.status = 401
        with pytest.raises(ChannelError, match=r"^the response was 401 Unauthorized$"):
            channel.send(MESSAGE)
    with pytest.raises(ChannelError, match=r"^connection refused$"):
        channel.send(MESSAGE)
    headers = receiver.headers[0]
    assert headers["authorization"] == f"Basic {base64.b64encode(sent.encode()).decode()}"
    assert "s3cret" not in str(headers) + repr(channel)


def test_at_sign_in_the_path_is_not_taken_for_credentials() -> None:
    with run_webhook_receiver() as receiver:
        web(f"{receiver.url}/a@b").send(MESSAGE)
    assert "authorization" not in receiver.headers[0]


def test_url_file_is_reread_and_must_be_private(tmp_path: Path) -> None:
    path = tmp_path / "hook.url"
    channel = open_channel(AlertChannel("webhook", "chat", url_file=path))
    with pytest.raises(ChannelError, match=r"hook\.url"):
        channel.send(MESSAGE)
    with run_webhook_receiver() as receiver:
        private(path, receiver.url + "\n")
        channel.send(MESSAGE)
        path.chmod(0o644)
        with pytest.raises(ChannelError, match="can be read"):
            channel.send(MESSAGE)
    assert len(receiver.bodies) == 1


def test_apprise_delivers_and_reports_failure() -> None:
    with run_webhook_receiver() as receiver:
        web(receiver.url.replace("http://", "json://"), "apprise").send(MESSAGE)
        receiver.status = 500
        with pytest.raises(ChannelError, match="did not accept the notification"):
            web(receiver.url.replace("http://", "json://"), "apprise").send(MESSAGE)
    assert receiver.payloads[0]["title"].startswith("[heroctl prod] critical: no snapshot")


def test_apprise_splits_a_long_message() -> None:
    alerts = [replace(FAILED, text=f"disk {number} {'x' * 500}") for number in range(100)]
    notices = tuple(Notice(Event.BEGINS, alert, SINCE_MS) for alert in alerts)
    with run_webhook_receiver() as receiver:
        url = receiver.url.replace("http://", "json://")
        web(url, "apprise").send(replace(MESSAGE, notices=notices))
    assert len(receiver.bodies) > 1
    text = "".join(payload["message"] for payload in receiver.payloads)
    assert all(f"disk {number} " in text for number in range(100))


def test_missing_apprise_names_the_extra_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "apprise", None)
    with pytest.raises(ChannelError, match="not installed") as caught:
        web("ntfy://topic", "apprise").send(MESSAGE)
    assert caught.value.hint == "pip install 'heroctl[alerts]'"


def mail(box: Mailbox, *to: str, password_file: Path | None = None) -> NotificationChannel:
    user = "heroctl" if password_file else None
    return open_channel(
        AlertChannel(
            "smtp", "ops", server=box.address, sender="heroctl@example.org", to=to, user=user,
            password_file=password_file,
        )
    )  # fmt: skip


@pytest.fixture
def tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """Return a server TLS context whose CA is trusted."""
    create_ca(tmp_path, "mail")
    issue_certificate(tmp_path, "server", addresses=["127.0.0.1"])
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / CA_CERTIFICATE))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    return context


@pytest.mark.real_clock
def test_webhook_verifies_tls_and_sends_its_target(
    tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    with run_webhook_receiver(tls=tls) as receiver:
        web(f"{receiver.url}?a=%20#fragment").send(MESSAGE)
        monkeypatch.delenv("SSL_CERT_FILE")
        with pytest.raises(ChannelError, match="certificate"):
            web(receiver.url).send(MESSAGE)
    assert receiver.paths == ["/T000/s3cret?a=%20"]


def test_proxy_receives_the_whole_url(monkeypatch: pytest.MonkeyPatch) -> None:
    with run_webhook_receiver() as proxy, run_webhook_receiver() as receiver:
        monkeypatch.setenv("http_proxy", proxy.url.removesuffix("/T000/s3cret"))
        monkeypatch.setenv("no_proxy", "")
        web(receiver.url).send(MESSAGE)
    assert proxy.paths == [receiver.url]


def test_mail_uses_starttls_and_safe_headers(tls: ssl.SSLContext, tmp_path: Path) -> None:
    password_file = private(tmp_path / "mail.password", "s3cret\n")
    with mailbox(tls) as box:
        assert mail(box, "ops@example.org", password_file=password_file).send(MESSAGE) is None
        private(password_file, "wrong")
        with pytest.raises(ChannelError, match=r"user or password refused \(535\)"):
            mail(box, "ops@example.org", password_file=password_file).send(MESSAGE)
    (got,) = box.mails
    assert box.had_tls == [True]
    assert " ".join(got["Subject"].split()) == (
        "[heroctl prod] critical: no snapshot for <49> hours Bcc: x (and 1 more)"
    )
    assert (got["To"], got["Bcc"], got["Auto-Submitted"]) == (
        "ops@example.org", None, "auto-generated",
    )  # fmt: skip
    assert got["Content-Transfer-Encoding"] != "8bit", "not every server takes it"
    text = got.get_payload(decode=True).decode().replace("\r\n", "\n")  # type: ignore[union-attr]
    assert "What to do: look\nbackup_overdue, since 2026-09-21T14:13:20Z" in text
    assert "resolved: far: é" in text and "Sent by n1 of cluster prod." in text


def test_password_is_sent_only_over_tls(tmp_path: Path) -> None:
    password_file = private(tmp_path / "mail.password", "s3cret")
    with mailbox() as box:
        with pytest.raises(ChannelError, match="does not offer STARTTLS"):
            mail(box, "ops@example.org", password_file=password_file).send(MESSAGE)
        assert mail(box, "ops@example.org").send(MESSAGE) is None


def test_untrusted_certificate_is_accepted_only_on_loopback_without_a_password(
    tls: ssl.SSLContext, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    password_file = private(tmp_path / "mail.password", "s3cret")
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *a, **k: resolve("127.0.0.1", *a, **k))
    with mailbox(tls) as box:
        with pytest.raises(ChannelError, match="certificate"):
            mail(box, "ops@example.org", password_file=password_file).send(MESSAGE)
        port = box.address.rpartition(":")[2]
        for host in ("127.0.0.1", "localhost"):
            box.address = f"{host}:{port}"
            assert mail(box, "ops@example.org").send(MESSAGE) is None
        box.address = f"mail.example.org:{port}"
        with pytest.raises(ChannelError, match="certificate"):
            mail(box, "ops@example.org").send(MESSAGE)
    assert box.had_tls == [True, True]


def test_refused_recipient_is_reported_and_others_get_the_mail() -> None:
    with mailbox() as box:
        assert mail(box, "ops@example.org", "nobody@example.org").send(MESSAGE) == (
            "nobody@example.org: 550 no such user"
        )
        with pytest.raises(ChannelError, match=r"nobody@example\.org: 550"):
            mail(box, "nobody@example.org").send(MESSAGE)
    assert len(box.mails) == 1


def test_error_at_quit_does_not_change_the_result() -> None:
    with mailbox() as box:
        box.quit_reply = "421 shutting down"
        assert mail(box, "ops@example.org").send(MESSAGE) is None
        with pytest.raises(ChannelError, match="550 no such user"):
            mail(box, "nobody@example.org").send(MESSAGE)
    assert len(box.mails) == 1


def test_unreachable_mail_server_is_a_failure() -> None:
    with mailbox() as box:
        pass
    with pytest.raises(ChannelError, match="connection refused"):
        mail(box, "ops@example.org").send(MESSAGE)
    assert channels.TLS_PORT == 465
