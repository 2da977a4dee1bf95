"""`recovery_blocked` reaches a channel even from a node without a state, and then resolves."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from heroctl_core import ControlPlane
from heroctl_core.alerts import alerts, backup_rules, message
from heroctl_core.alerts.facts import AlertFacts, RecoveryFacts
from heroctl_core.alerts.message import AlertMessage, Event
from heroctl_core.alerts.rules import evaluate_rules
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.errors import StorageDenied
from heroctl_core.node.auto_recovery.sign_writer import SignWriter
from heroctl_core.node.monitoring import alert_service
from heroctl_core.raft.generations.rules import Hold
from heroctl_core.values.alerts import Alert
from tests.harness.polling import wait
from tests.harness.sites.recovering_site import RecoveringSite, open_site


@pytest.fixture
def site(tmp_path, monkeypatch):
    with open_site(tmp_path, monkeypatch) as site:
        yield site


class Inbox:
    """The messages that an alert function has received."""

    def __init__(self) -> None:
        self.messages: list[AlertMessage] = []

    def receive(self, received: AlertMessage) -> None:
        self.messages.append(received)

    def wait_for(self, event: Event) -> Alert:
        def find() -> Alert | None:
            notices = (notice for each in self.messages for notice in each.notices)
            found = (notice.alert for notice in notices if notice.event is event)
            return next((alert for alert in found if alert.name == "recovery_blocked"), None)

        return wait(find)


@pytest.fixture
def inbox(monkeypatch: pytest.MonkeyPatch) -> Inbox:
    monkeypatch.setattr(alerts, "STARTUP_GRACE_S", 0)
    monkeypatch.setattr(message, "QUIET_MS", 0)
    monkeypatch.setattr(alert_service, "Alerts", partial(alerts.Alerts, every_s=0.05))
    return Inbox()


def expire_wait(node: ControlPlane, reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    wait(lambda: reason in " ".join(node.status().warnings))
    node.alerts._evaluate()  # An evaluation that is already running has the previous reason.
    monkeypatch.setattr(backup_rules, "RECOVERY_WAIT_S", 0.1)


def test_ordinary_recovery_raises_no_alert() -> None:
    facts = AlertFacts(now_ms=10**12, since_ms=10**12, node="n1")
    assert not evaluate_rules(replace(facts, recovery=RecoveryFacts(Hold(), 119)))
    assert evaluate_rules(replace(facts, recovery=RecoveryFacts(Hold(), 120)))


def test_empty_node_alerts_until_it_has_recovered(
    site: RecoveringSite, inbox: Inbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.lose_standalone_node()
    unmounted = site.bucket.rename(site.directory / "unmounted")
    node = site.open("new", wait_s=0, alerts=[inbox.receive])
    expire_wait(node, "cannot be read", monkeypatch)
    alert = inbox.wait_for(Event.BEGINS)
    assert "does not exist" in alert.text and "mount its disk" in alert.action
    assert [each.name for each in node.alerts.list()] == ["recovery_blocked"]
    unmounted.rename(site.bucket)
    inbox.wait_for(Event.ENDED)
    assert wait(lambda: node.settings.get("greeting")).value == "hello"


def test_restored_node_alerts_while_it_cannot_confirm(
    site: RecoveringSite, inbox: Inbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise StorageDenied("the disk is mounted read-only")

    site.lose_standalone_node()
    with monkeypatch.context() as read_only:
        read_only.setattr(DirectoryStorage, "put_bytes", refuse)
        node = site.open("new", wait_s=0, alerts=[inbox.receive])
        expire_wait(node, "Not confirmed", monkeypatch)
        alert = inbox.wait_for(Event.BEGINS)
    assert "mounted read-only" in alert.text and "--others-destroyed" in alert.action
    inbox.wait_for(Event.ENDED)


def test_obstacle_of_the_sign_alerts_without_a_wait(site: RecoveringSite, inbox: Inbox) -> None:
    site.open("node", alerts=[inbox.receive])
    obstacle = Hold("the sign of life cannot be stored", "unlock claims/")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SignWriter, "obstacle", property(lambda _: obstacle), raising=False)
        alert = inbox.wait_for(Event.BEGINS)
    assert (alert.cause, alert.action) == obstacle
    inbox.wait_for(Event.ENDED)
