"""Alerts arrive although a channel refuses some messages. The channels are real."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import replace

import pytest

from heroctl_core.alerts.batches import REFUSALS_MAX
from heroctl_core.alerts.notifier import SKIPPED_MAX, Evaluation, Notifier
from heroctl_core.config.model import AlertChannel, Secret
from heroctl_core.node.monitoring.alert_service import open_channel
from heroctl_core.values.alerts import Alert, Severity
from tests.harness.servers.smtp_receiver import Mailbox, mailbox
from tests.harness.servers.webhook_receiver import WebhookReceiver, run_webhook_receiver

NOW_MS = 1_790_000_000_000


@pytest.fixture
def receiver() -> Iterator[WebhookReceiver]:
    with run_webhook_receiver() as running:
        yield running


def make_alert(subject: str, cause: str = "refused", action: str = "look") -> Alert:
    return Alert("task_failed", subject, Severity.WARNING, f"{subject} failed: {cause}", action)


def make_fifty_alerts(cause: str = "x" * 200, action: str = "look") -> list[Alert]:
    return [make_alert(f"task-{number}", cause, action) for number in range(50)]


def open_notifier(receiver: WebhookReceiver, kind: str = "slack") -> Notifier:
    return Notifier(open_channel(AlertChannel(kind, "chat", url=Secret(receiver.url))), "c", "n1")


def open_mail_notifier(box: Mailbox) -> Notifier:
    entry = AlertChannel(
        "smtp", "ops", server=box.address, sender="heroctl@example.org", to=("ops@example.org",)
    )
    return Notifier(open_channel(entry), "c", "n1")


def notify(notifier: Notifier, alerts: Iterable[Alert], times: int = 1) -> None:
    for _ in range(times):
        notifier.notify(Evaluation(NOW_MS, tuple(alerts), "n1", "n1"))


def count_chat_notices(receiver: WebhookReceiver, alerts: Iterable[Alert]) -> set[int]:
    """Return the distinct numbers of times that the alerts appear below the messages' titles."""
    text = "".join(payload["text"].partition("\n")[2] for payload in receiver.payloads)
    return {text.count(f"{alert.subject} failed") for alert in alerts}


def count_chat_characters(body: bytes) -> int:
    """Count as JavaScript does, for which an emoji has two characters."""
    return len(json.loads(body)["text"].encode("utf-16-le")) // 2


@pytest.mark.parametrize(
    ("cause", "action"),
    [("x" * 200, "look"), ("&" * 9_000, "<" * 9_000), ("\N{FIRE}" * 9_000, "\N{FIRE}" * 9_000)],
    ids=["usual", "escaped", "emoji"],
)
def test_fifty_alerts_reach_a_chat_with_a_limit_of_5000_characters(
    receiver: WebhookReceiver, cause: str, action: str
) -> None:
    receiver.refuses = lambda body: count_chat_characters(body) > 5_000
    alerts = make_fifty_alerts(cause, action)
    notify(open_notifier(receiver), alerts)
    assert count_chat_notices(receiver, alerts) == {1}
    assert not receiver.refused


@pytest.mark.parametrize("kind", ["slack", "webhook"])
def test_message_is_divided_until_it_is_within_an_unknown_limit(
    receiver: WebhookReceiver, kind: str
) -> None:
    receiver.refuses = lambda body: len(body) > 2_000
    alerts = make_fifty_alerts()
    notifier = open_notifier(receiver, kind)
    notify(notifier, alerts, times=2)
    text = b"".join(receiver.bodies).decode()
    assert all(alert.text in text for alert in alerts)
    assert notifier.delivery.problem is None


def test_refused_alert_arrives_without_its_details(
    receiver: WebhookReceiver, caplog: pytest.LogCaptureFixture
) -> None:
    receiver.refuses = lambda body: b"DROP TABLE" in body
    others = make_fifty_alerts()
    notifier = open_notifier(receiver)
    notify(notifier, [make_alert("cleanup", "DROP TABLE"), *others], times=3)
    assert count_chat_notices(receiver, others) == {1}
    assert sum(b"refused the details" in body for body in receiver.bodies) == 1
    assert caplog.messages == ["alert channel chat refused the details of task_failed"]
    assert notifier.delivery.failures == 0


def test_alert_that_is_always_refused_is_reported_and_delays_no_other(
    receiver: WebhookReceiver,
) -> None:
    receiver.refuses = lambda body: b"forbidden" in body
    refused = make_alert("forbidden")
    notifier = open_notifier(receiver, "webhook")
    notify(notifier, [refused], times=100)
    notify(notifier, [refused, make_alert("later")])
    assert [alert["subject"] for each in receiver.payloads for alert in each["alerts"]] == ["later"]
    assert notifier.delivery.problem == "the response was 400 Bad Request"


@pytest.mark.slow
def test_channel_that_refuses_everything_gets_few_requests_and_loses_nothing(
    receiver: WebhookReceiver,
) -> None:
    receiver.refuses = lambda _: True
    alerts = make_fifty_alerts()
    notifier = open_notifier(receiver)
    notify(notifier, alerts, times=100)
    receiver.refused.clear()
    notify(notifier, alerts, times=SKIPPED_MAX)
    assert len(receiver.refused) <= 2 * REFUSALS_MAX
    receiver.refuses = lambda _: False
    notify(notifier, alerts, times=SKIPPED_MAX + 1)
    assert count_chat_notices(receiver, alerts) == {1}


def test_rate_limit_repeats_nothing_and_does_not_lengthen_the_pauses(
    receiver: WebhookReceiver,
) -> None:
    accepted: list[bytes] = []

    def accept_every_other(body: bytes) -> bool:
        receiver.status = 429 if len(receiver.bodies) % 2 else 200
        if receiver.status == 200:
            accepted.append(body)
        return False

    receiver.refuses = accept_every_other
    alerts = make_fifty_alerts("x" * 400)
    notify(open_notifier(receiver), alerts, times=20)
    assert count_chat_notices(replace(receiver, bodies=accepted), alerts) == {1}


def test_new_alert_is_sent_apart_from_one_that_crashes_the_receiver(
    receiver: WebhookReceiver,
) -> None:
    notifier = open_notifier(receiver, "webhook")
    receiver.status = 500
    notify(notifier, [make_alert("first")])
    notify(notifier, [make_alert("first"), make_alert("later")], times=2)
    subjects = [[alert["subject"] for alert in each["alerts"]] for each in receiver.payloads]
    assert subjects == [["first"], ["later"]]


def test_file_name_that_is_not_utf_8_does_not_block_mail() -> None:
    with mailbox() as box:
        notify(open_mail_notifier(box), [make_alert("caf\udce9", action="remove caf\udce9")])
    assert len(box.mails) == 1


def test_mail_has_all_alerts_in_one_message_unless_it_is_refused() -> None:
    alerts = make_fifty_alerts()
    with mailbox() as box:
        notifier = open_mail_notifier(box)
        notify(notifier, alerts)
        notify(notifier, [*alerts, make_alert("draw", "lottery"), make_alert("later")])
    assert [" ".join(mail["Subject"].split()[-4:]) for mail in box.mails[1:]] == [
        "channel refused the details)",
        "warning: later failed: refused",
    ]
