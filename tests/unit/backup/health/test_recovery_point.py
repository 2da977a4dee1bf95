"""Tests for the recovery point, with and without continuous backup."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.health.lag import DestinationLag, LagSummary, compute_recovery_point
from heroctl_core.backup.health.recovery_point import RecoveryPoint, find_restore_conditions
from heroctl_core.config.model import Storage
from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState

NOW_MS = 1_790_000_000_000
HOUR_S = 3600


def archive(hours: int, **states: CopyState) -> Archive:
    """Return an archive of the given age with a copy at each named destination."""
    made_ms = NOW_MS - hours * HOUR_S * 1000
    copies = {name: Copy(state, made_ms) for name, state in states.items()}
    return Archive(f"a-{hours}", "id", 1, 1, made_ms, 1000, "00", copies=copies)


OK = CopyState.OK
PENDING = CopyState.PENDING
ARCHIVES = (archive(4, near=OK, far=PENDING), archive(28, near=OK, far=OK))


@pytest.mark.parametrize(
    ("destinations", "offsite", "seconds", "text"),
    [
        (
            ["near", "far"],
            ["far"],
            28 * HOUR_S,
            "if the site were lost now, you would lose 28 hours",
        ),
        (
            *(["near"], [], 4 * HOUR_S),
            "if every node were lost now, you would lose 4 hours (no destination is offsite)",
        ),
        (
            *(["new"], ["new"], None),
            "if the site were lost now, you would lose everything: no destination has a backup",
        ),
        (
            *([], [], None),
            "if every node were lost now, you would lose everything: no destination has a backup",
        ),
    ],
)
def test_newest_snapshot_that_survives_the_nodes_counts(
    destinations: list[str], offsite: list[str], seconds: int | None, text: str
) -> None:
    found = compute_recovery_point(None, ARCHIVES, destinations, offsite, NOW_MS)
    assert (found.seconds, found.text) == (seconds, text)


def test_sent_changes_take_precedence_over_the_snapshot() -> None:
    for sent, seconds in ((0, 28 * HOUR_S), (7, 8)):
        exposure = DestinationLag("far", NOW_MS - 7_200, sent, NOW_MS)
        outlook = LagSummary((exposure,), ["far"], NOW_MS, leads=True, has_leader=True)
        found = compute_recovery_point(outlook, ARCHIVES, ["far"], ["far"], NOW_MS)
        assert found.seconds == seconds


@pytest.mark.parametrize("is_continuous", [False, True])
@pytest.mark.parametrize(
    ("names", "condition"),
    [
        (["disk"], "the backup directory survives the nodes"),
        (["vault"], "the unverified write-only destination still has the backups"),
        (["disk", "vault"], "the unverified write-only destination still has the backups"),
        (["vault", "mount"], None),
    ],
)
def test_recovery_point_names_its_condition(
    names: list[str], condition: str | None, *, is_continuous: bool
) -> None:
    storages = [
        Storage("s3" if name == "vault" else "local", name, offsite=name != "disk")
        for name in names
    ]
    verified = Copy(OK, NOW_MS, verified_ms=NOW_MS)
    copies = {"disk": verified, "mount": verified, "vault": Copy(OK, NOW_MS)}
    archives = [replace(archive(1), copies=copies)]
    conditions = find_restore_conditions(storages, archives)
    offsite = [each.name for each in storages if each.offsite]
    exposures = tuple(DestinationLag(name, None, 7, NOW_MS) for name in names)
    outlook = (
        LagSummary(exposures, offsite, NOW_MS, True, True, conditions) if is_continuous else None
    )
    found = compute_recovery_point(outlook, archives, names, offsite, NOW_MS, conditions)
    assert found.to_json()["condition"] == condition
    assert (f", provided that {condition}" in (outlook or found).text) == (condition is not None)


def test_earlier_backups_still_count_after_backups_are_turned_off() -> None:
    assert RecoveryPoint(7_200, is_offsite=True, enable_hint="turn them on").text == (
        "if the site were lost now, you would lose 2 hours; backups are off; turn them on"
    )
