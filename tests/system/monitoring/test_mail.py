"""Alerts reach Debian's stock mail server."""

from __future__ import annotations

import smtplib
import ssl
from contextlib import closing

import pytest

from heroctl_core.alerts.notifier import Evaluation, Notifier
from heroctl_core.config.model import AlertChannel
from heroctl_core.node.monitoring.alert_service import open_channel
from heroctl_core.values.alerts import Alert, Severity
from tests.harness.polling import wait
from tests.harness.servers.exim_server import run_exim

NOW_MS = 1_790_000_000_000

pytestmark = pytest.mark.system


def test_exim_with_its_self_signed_certificate_delivers_fifty_alerts() -> None:
    # Exim refuses a line of more than 998 bytes.
    alerts = tuple(
        Alert("task_failed", str(n), Severity.WARNING, f"task {n} failed: {'é' * 600}", "x" * 2_000)
        for n in range(50)
    )
    with run_exim() as exim:
        with (
            closing(smtplib.SMTP("127.0.0.1", exim.port)) as client,
            pytest.raises(ssl.SSLCertVerificationError, match=r"self.signed"),
        ):
            client.starttls(context=ssl.create_default_context())
        entry = AlertChannel(
            "smtp",
            "mail",
            server=f"localhost:{exim.port}",
            sender="heroctl@localhost",
            to=("root@localhost",),
        )
        notifier = Notifier(open_channel(entry), "prod", "n1")
        notifier.notify(Evaluation(NOW_MS, alerts, "n1", "n1"))
        assert notifier.delivery.problem is None
        (mail,) = wait(exim.read_mails)
    assert "with esmtps" in mail["Received"]
    text = mail.get_payload(decode=True).decode()  # type: ignore[union-attr]
    assert all(f"task {n} failed: é" in text for n in range(50))
