"""Channels against real servers, also ones that are down, slow or of another opinion."""

from __future__ import annotations

import base64
import hmac
import logging
import ssl
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from receivers import Mailbox, mailbox, private

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core.alerts import channels, message
from heroctl_core.alerts.alert import Alert, Severity
from heroctl_core.alerts.message import REMIND_MS, AlertMessage, Event, Notice, NotificationChannel
from heroctl_core.config.model import AlertChannel, Secret
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.crypto.pki import CA_CERTIFICATE, create_ca, issue_certificate
from heroctl_core.errors import ChannelError
from heroctl_core.node.alerts import open_channel
from tests.harness.webhook_receiver import run_webhook_receiver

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


def test_a_webhook_gets_everything_as_json() -> None:
    """Stable words for programs, sentences for people."""
    with run_webhook_receiver() as taken:
        web(taken.url).send(MESSAGE)
    (told,) = taken.payloads
    assert (told["cluster"], told["node"], told["time"]) == ("prod", "n1", "2026-09-21T14:14:20Z")
    begins, ended = told["alerts"]
    assert begins == {
        "event": "begins", "name": "backup_overdue", "subject": "", "severity": "critical",
        "text": "no snapshot for <49> hours Bcc: x", "action": "look",
        "since": "2026-09-21T14:13:20Z", "until": None,
    }  # fmt: skip
    assert (ended["event"], ended["subject"], len(ended["text"])) == ("ended", "far", 500)


def test_a_signature_proves_sender_and_time(tmp_path: Path) -> None:
    """By Standard Webhooks: first what their library signs, then a request with a key of ours."""
    key = base64.b64decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
    example = channels.build_signature_headers(
        key, "msg_p5jXN8AQM9LwM0D4loKWxJek", 1_614_265_330, b'{"test": 2432232314}'
    )
    assert example["webhook-signature"] == "v1,5tatmeHZX9+MEe0BLpRnAkuTnprszSui32iw1yJCu8s="

    path = tmp_path / "hook.key"
    generate_key_file(path)
    with run_webhook_receiver() as taken:
        for _ in range(2):
            web(taken.url, signing_key_file=path).send(MESSAGE)
    first, second = taken.headers
    assert first["webhook-id"] == second["webhook-id"]  # by which a receiver sees a repetition
    reminder = replace(MESSAGE, notices=(Notice(Event.HOLDS, OVERDUE, SINCE_MS),))
    later = replace(reminder, time_ms=reminder.time_ms + REMIND_MS[Severity.CRITICAL])
    assert reminder.message_id != later.message_id
    signed = f"{first['webhook-id']}.{first['webhook-timestamp']}.".encode() + taken.bodies[0]
    digest = hmac.digest(base64.b64decode(path.read_text()), signed, "sha256")
    assert first["webhook-signature"] == "v1," + base64.b64encode(digest).decode()


def test_a_signing_key_is_read_as_others_hand_it_out(tmp_path: Path) -> None:
    """With `whsec_`, in lines; 64 hex digits are base64 here, as they always were."""
    path = tmp_path / "hook.key"
    for key in (bytes(range(60)), base64.b64decode("ab" * 32)):
        text = base64.encodebytes(key).decode()
        path.write_bytes(f"whsec_{text}".replace("\n", "\r\n").encode("utf-8-sig"))
        path.chmod(0o600)
        with run_webhook_receiver() as taken:
            web(taken.url, signing_key_file=path).send(MESSAGE)
        (head,) = taken.headers
        signed = f"{head['webhook-id']}.{head['webhook-timestamp']}.".encode() + taken.bodies[0]
        digest = hmac.digest(key, signed, "sha256")
        assert head["webhook-signature"] == "v1," + base64.b64encode(digest).decode()


def test_slack_gets_text_without_markup_of_ours() -> None:
    """One field, as Slack and its likes want it; an error text cannot make a link."""
    with run_webhook_receiver() as taken:
        web(taken.url, "slack").send(MESSAGE)
    text = taken.payloads[0]["text"]
    assert list(taken.payloads[0]) == ["text"]
    assert text.startswith("*[heroctl prod] critical: no snapshot for &lt;49&gt; hours Bcc: x")


@pytest.mark.parametrize("status", [302, 404, 500])
def test_only_an_answer_of_success_is_one(status: int) -> None:
    """After a redirect nobody would have read the body."""
    with (
        run_webhook_receiver(status) as taken,
        pytest.raises(ChannelError, match=f"the response was {status}"),
    ):
        web(taken.url).send(MESSAGE)
    assert len(taken.bodies) == 1


def test_a_server_says_when_it_takes_more() -> None:
    """Slack does, after one message a second; what is no number of seconds counts as nothing."""
    for told, seconds in (("30", 30), ("999999", 3_600), ("Wed, 23 Dec 2026 19:00:00 GMT", 0)):
        with (
            run_webhook_receiver(429, {"Retry-After": told}) as taken,
            pytest.raises(ChannelError) as caught,
        ):
            web(taken.url, "slack").send(MESSAGE)
        assert caught.value.retry_after_s == seconds


def test_a_server_that_is_silent_or_gone_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a time, or at once."""
    monkeypatch.setattr(channels, "CHANNEL_TIMEOUT_S", 0.2)
    with run_webhook_receiver(None) as taken, pytest.raises(ChannelError, match="timed out"):
        web(taken.url).send(MESSAGE)
    with pytest.raises(ChannelError, match="connection refused"):
        web(taken.url).send(MESSAGE)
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
def test_no_error_and_no_log_has_the_address(
    kind: str, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Whoever has the address of a webhook can write there."""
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


def test_an_address_may_stand_in_a_file_that_changes(tmp_path: Path) -> None:
    """It is read for each message; a file that others can read is refused, and named."""
    path = tmp_path / "hook.url"
    channel = open_channel(AlertChannel("webhook", "chat", url_file=path))
    with pytest.raises(ChannelError, match=r"hook\.url"):
        channel.send(MESSAGE)
    with run_webhook_receiver() as taken:
        private(path, taken.url + "\n")
        channel.send(MESSAGE)
        path.chmod(0o644)
        with pytest.raises(ChannelError, match="can be read"):
            channel.send(MESSAGE)
    assert len(taken.bodies) == 1


def test_apprise_reaches_what_it_knows() -> None:
    """Here its plain JSON service stands for the hundred others."""
    with run_webhook_receiver() as taken:
        web(taken.url.replace("http://", "json://"), "apprise").send(MESSAGE)
        taken.status = 500
        with pytest.raises(ChannelError, match="did not accept the notification"):
            web(taken.url.replace("http://", "json://"), "apprise").send(MESSAGE)
    assert taken.payloads[0]["title"].startswith("[heroctl prod] critical: no snapshot")


def test_apprise_sends_a_long_message_in_parts() -> None:
    """No service gets more than it takes, and nothing is cut off."""
    alerts = [replace(FAILED, text=f"disk {number} {'x' * 500}") for number in range(100)]
    notices = tuple(Notice(Event.BEGINS, alert, SINCE_MS) for alert in alerts)
    with run_webhook_receiver() as taken:
        url = taken.url.replace("http://", "json://")
        web(url, "apprise").send(replace(MESSAGE, notices=notices))
    assert len(taken.bodies) > 1
    text = "".join(told["message"] for told in taken.payloads)
    assert all(f"disk {number} " in text for number in range(100))


def test_apprise_is_an_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without it the channel says what to install."""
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
    """A mail server's certificate, of an authority that this system trusts."""
    create_ca(tmp_path, "mail")
    issue_certificate(tmp_path, "server", addresses=["127.0.0.1"])
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / CA_CERTIFICATE))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    return context


def test_a_mail_is_one_that_people_and_servers_like(tls: ssl.SSLContext, tmp_path: Path) -> None:
    """Over STARTTLS with a password; no text of an error becomes a header."""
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


def test_a_password_goes_over_tls_only(tmp_path: Path) -> None:
    """A server that offers none is refused; without a password it is good enough."""
    password_file = private(tmp_path / "mail.password", "s3cret")
    with mailbox() as box:
        with pytest.raises(ChannelError, match="does not offer STARTTLS"):
            mail(box, "ops@example.org", password_file=password_file).send(MESSAGE)
        assert mail(box, "ops@example.org").send(MESSAGE) is None


def test_a_certificate_that_nobody_trusts_is_refused(
    tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise anybody between us and the server could read on."""
    monkeypatch.delenv("SSL_CERT_FILE")
    with mailbox(tls) as box, pytest.raises(ChannelError, match="certificate"):
        mail(box, "ops@example.org").send(MESSAGE)


def test_a_refused_recipient_is_told_and_the_others_have_their_mail() -> None:
    """Mails about failed backups were refused, and nobody knew."""
    with mailbox() as box:
        assert mail(box, "ops@example.org", "nobody@example.org").send(MESSAGE) == (
            "nobody@example.org: 550 no such user"
        )
        with pytest.raises(ChannelError, match=r"nobody@example\.org: 550"):
            mail(box, "nobody@example.org").send(MESSAGE)
    assert len(box.mails) == 1


def test_a_mail_server_that_is_gone_is_a_failure() -> None:
    """At once."""
    with mailbox() as box:
        pass
    with pytest.raises(ChannelError, match="connection refused"):
        mail(box, "ops@example.org").send(MESSAGE)
    assert channels.TLS_PORT == 465
