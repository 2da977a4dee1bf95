"""Inject the events of the calendar, and the final disaster. Only this module acts as operator."""

from __future__ import annotations

import shutil
from typing import Final

from heroctl_core.client.typed_api import TypedApi

from .calendar import DAYS_OFF, Day, SiteEvent
from .clients import SiteClients
from .site import CLUSTER, AgingSite

ELECTION_S: Final = 1  # A jump ends this early, so that its election interrupts no work.
# Retention hesitates to delete most snapshots. A month of new ones must not outnumber the old.
_SNAPSHOTS_BEFORE_LONG_STOP: Final = 35


def begin_day(site: AgingSite, clients: SiteClients, day: Day) -> None:
    """End the previous event, start the day's own, and jump to the time of the backup."""
    if day.event is not day.previous_event:
        end_event(site, clients, day.previous_event, day)
        _start_event(site, clients, day)
    site.jump_to(day.backup_s - ELECTION_S)
    if day.event in DAYS_OFF:
        site.start()
        site.wait_for_voters()
        clients.start()


def end_event(site: AgingSite, clients: SiteClients, event: SiteEvent | None, day: Day) -> None:
    """Remove the cause of an event that lasts."""
    match event:
        case SiteEvent.QUIET:
            clients.execute(f"resume {day.number}")
        case SiteEvent.BUCKET_OUTAGE:
            site.bucket.is_down = False
        case SiteEvent.LEADER_CRASH:
            site.start()
            site.wait_for_voters()


def destroy_and_recover(site: AgingSite) -> None:
    """Lose all nodes with their files, and rebuild them from the bucket and the recovery kit."""
    site.kill()
    for machine in site.machines:
        log = machine.log_file.read_bytes()
        shutil.rmtree(machine.directory)
        machine.directory.mkdir()
        machine.log_file.write_bytes(log)
    confirmation = ("--yes", "--confirm-cluster", CLUSTER, "--others-destroyed")
    site.set_up_nodes("recover", *site.bucket_options, "--key-file", site.kit, *confirmation)


def _start_event(site: AgingSite, clients: SiteClients, day: Day) -> None:
    match day.event:
        case SiteEvent.QUIET:
            clients.execute(f"pause {day.number}")
        case SiteEvent.BUCKET_OUTAGE:
            site.bucket.is_down = True
        case SiteEvent.LEADER_CRASH:
            site.kill(site.wait_leader())
        case SiteEvent.LEADER_TRANSFER:
            site.run("n1", "cluster", "transfer-leader")
        case SiteEvent.KEY_CHANGE:
            _change_key(site, clients)
        case SiteEvent.MONTHS_OFF:
            while _count_snapshots(site) < _SNAPSHOTS_BEFORE_LONG_STOP:
                _back_up(site)
    if day.event in DAYS_OFF:
        clients.stop()
        site.stop_cleanly()


def _count_snapshots(site: AgingSite) -> int:
    return sum(key.endswith(".tar.gz") for key in site.bucket.list_sizes())


def _back_up(site: AgingSite) -> None:
    count = _count_snapshots(site)
    with site.machines[0].client() as client:
        site.advance_until(TypedApi(client).start_backup, "a manual backup is accepted")
    site.advance_until(lambda: _count_snapshots(site) > count, "a manual backup is stored")


def _change_key(site: AgingSite, clients: SiteClients) -> None:
    """Follow the runbook, while the agent and the application keep running."""
    site.kit = site.directory / "new-kit.txt"
    site.run("n1", "key", "change", site.kit)
    new_ca = site.run("n1", "tls", "ca", "--key-file", site.kit, "--cluster", CLUSTER)
    with clients.ca_file.open("a") as file:
        file.write(new_ca)
    for name in site.nodes:
        site.run(name, "key", "install", site.kit)
        site.stop_cleanly(name)
        site.start(name)
        site.wait_for_voters()
    # The day's CI token is still valid, but nothing uses it that could report the new CA.
    site.run("n1", "key", "finish", site.kit, "--cut-off-clients")
    replacement = clients.ca_file.with_suffix(".new")
    replacement.write_text(new_ca)
    replacement.replace(clients.ca_file)
