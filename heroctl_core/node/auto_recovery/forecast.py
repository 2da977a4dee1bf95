"""Apply the rules of automatic recovery as if empty machines had replaced a silent cluster."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from ...backup.inventory.catalog import Location
from ...base.files.temporary_files import temporary_directory
from ...config.model import Config
from ...crypto.keys import BackupKey
from ...errors import HeroctlError
from ...raft.generations.rules import PeerObservation, RuleInputs
from ...raft.members.membership import EMPTY
from ...raft.network.handshake import Hello, Relation
from ...recovery.automatic import rules
from ...recovery.automatic.destinations import read_destinations
from ...recovery.automatic.latest_state import fetch_latest_state
from ...recovery.automatic.observations import DestinationReading, LatestState, list_sources
from ...recovery.automatic.rules import PeerSurvey, RecoveryAction, RecoveryDecision, RecoveryInputs
from ...recovery.facts import Claim


@dataclass(frozen=True, slots=True)
class RecoveryForecast:
    """What an empty node would decide in the end (FOUND, WAIT or RESTORE), and from what."""

    decision: RecoveryDecision
    readings: Sequence[DestinationReading]
    latest: LatestState | None = None
    lasting_claims: Sequence[Claim] = ()


def forecast_recovery(
    config: Config,
    locations: Sequence[Location],
    keys: Sequence[BackupKey],
    members: Mapping[str, str],
    spool_dir: Path | None,
) -> RecoveryForecast:
    """Read the destinations, build the latest state if the rules ask for it, and decide.

    `members` has the address of each member by name. Without any, the signs name the machines.
    """
    cluster = config.cluster.name
    forecast = _decide(cluster, members, read_destinations(locations, cluster, keys))
    if forecast.decision.action is not RecoveryAction.FETCH:
        return forecast
    offsite = [storage.name for storage in config.backup.storage if storage.offsite]
    try:
        latest = _fetch_as_empty_node(
            config, list_sources(forecast.readings, offsite), keys, spool_dir
        )
    except HeroctlError as error:
        hold = rules.describe_failed_restore(error)
        return replace(forecast, decision=RecoveryDecision(RecoveryAction.WAIT, hold))
    # After a long download, the first signs would be older than a busy cluster's backups.
    return _decide(cluster, members, read_destinations(locations, cluster, keys), latest)


def _fetch_as_empty_node(
    config: Config, sources: Sequence[str], keys: Sequence[BackupKey], spool_dir: Path | None
) -> LatestState:
    """Build the latest state without this node's own snapshots, which would hide any damage."""
    with temporary_directory(spool_dir) as empty_dir:
        config = replace(config, node=replace(config.node, data_dir=empty_dir))
        with fetch_latest_state(config, sources, keys, empty_dir) as (_, latest):
            return latest


def _decide(
    cluster: str,
    members: Mapping[str, str],
    readings: Sequence[DestinationReading],
    latest: LatestState | None = None,
) -> RecoveryForecast:
    signed = {voter: voter for each in readings if each.sign for voter in each.sign.voters}
    survey = survey_replacements(cluster, members or signed or {"": ""}, {})
    inputs = RecoveryInputs(survey, readings, silent_s=math.inf, latest=latest)
    return RecoveryForecast(
        rules.decide_recovery(inputs), readings, latest, rules.list_lasting_claims(inputs)
    )


def survey_replacements(
    cluster: str, machines: Mapping[str, str], peers: Mapping[str, str]
) -> PeerSurvey:
    """Return what the first of these machines would see if all of them had started empty."""
    local, *others = (
        Hello(
            cluster,
            "",
            (),
            member_id="",
            boot_nonce="",
            name=name,
            address=address,
            key_id="",
            expect=0,
        )
        for name, address in machines.items()
    )
    situation = RuleInputs(
        local,
        tuple(PeerObservation(hello, Relation.BOTH_EMPTY, 0.0) for hello in others),
        has_unanswered_queries=False,
        since_queried_s=math.inf,
        voting=False,
        suspended=False,
        since_quorum_s=math.inf,
        configuration=EMPTY,
    )
    return PeerSurvey(situation, peers)
