"""The checks of `heroctl backup doctor` for `cluster.recover`: would an empty node recover now?"""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from ...backup.destination_doctor import PROBE, Finding, Level, delete_probe, ok_finding
from ...backup.inventory.catalog import Location
from ...backup.storage.factory import CLAIMS, open_claim_storage, open_storage
from ...backup.storage.parallel import call_in_parallel
from ...backup.storage.s3_errors import S3RetryPolicy
from ...backup.storage.watchdog import SILENCE_LIMIT_S, Watchdog
from ...base.clock import rfc3339
from ...config.model import Config
from ...crypto.keys import expand_keys, load_key_file
from ...errors import HeroctlError, StorageDenied
from ...raft.generations.rules import Hold
from ...recovery.automatic.observations import list_unreadable
from ...recovery.automatic.rules import RecoveryAction, find_missing_peer
from ..auto_recovery.forecast import RecoveryForecast, forecast_recovery, survey_replacements
from ..auto_recovery.monitor import find_recovery_wait
from ..auto_recovery.sign_writer import SignWriter, describe_cluster
from ..parts import NodeParts

_SUBJECT: Final = "recovery"
# A running cluster may be storing its first snapshot or a new sign, or deleting old backups.
_RETRY_DELAYS_S: Final = (1.0, 3.0)
_BACK_UP: Final = (
    "on the running cluster, fix what heroctl status reports, then store a new snapshot: "
    "heroctl backup run"
)


@dataclass(frozen=True, slots=True)
class RecoveryContext:
    """What only a running node knows. The defaults describe a check without one.

    Attributes:
        timeline: The timeline that the node serves as a member of a confirmed cluster.
        members: The address of each member of that cluster by name, this node's first.
        wait: Why the node has not finished its own recovery, or is contested.
        sign_warnings: The current problems with its sign of life.
        uploaded: The last revision that each destination has acknowledged.
    """

    timeline: str | None = None
    members: Mapping[str, str] = field(default_factory=dict)
    wait: Hold | None = None
    sign_warnings: Sequence[str] = ()
    uploaded: Mapping[str, int] = field(default_factory=dict)
    spool_dir: Path | None = None


def observe_recovery(node: NodeParts, signs: SignWriter | None) -> RecoveryContext:
    """Return what a running node adds to the checks."""
    status = node.runtime.status()
    sign = describe_cluster(node.runtime)
    members = sorted(status.members, key=lambda member: member.member_id != status.member_id)
    lags = summary.exposures if (summary := node.backup_health.lag_summary) and sign else ()
    wait = find_recovery_wait(node.runtime)
    if contested := node.runtime.generations.contested:
        reason, _, hint = contested.partition("; ")
        wait = Hold(reason, hint)
    return RecoveryContext(
        timeline=None if sign is None else sign.timeline,
        members={} if sign is None else {member.name: member.address for member in members},
        wait=wait,
        uploaded={lag.destination: lag.acknowledged_revision for lag in lags},
        sign_warnings=() if signs is None else signs.warnings,
        spool_dir=node.data_dir.spool,
    )


def diagnose_recovery(
    config: Config, context: RecoveryContext, retry_policy: S3RetryPolicy
) -> list[Finding]:
    """Report whether an empty node would recover now. Only probe objects are written."""
    try:
        locations = [
            Location(
                open_storage(storage, retry_policy),
                timeout_s=SILENCE_LIMIT_S,
                claims=open_claim_storage(storage, retry_policy),
            )
            for storage in config.backup.storage
        ]
        forecast = _forecast_with_retries(config, locations, context)
    except HeroctlError as error:
        return [_report_obstacle(error.message, error.hint or "")]
    findings = _check_sign_uploads(locations, forecast, context.sign_warnings)
    findings += _check_peers(config, context)
    if (wait := context.wait) is not None:
        level = Level.WARN if wait.hint == Hold().hint else Level.FAIL
        findings.append(Finding(level, _SUBJECT, f"this node is waiting: {wait.reason}", wait.hint))
        if level is Level.FAIL:  # The real obstacle matters more than a supposed one.
            return findings
    verdict = _judge_forecast(forecast, context)
    if verdict.level is Level.OK and any(finding.level is Level.FAIL for finding in findings):
        return findings
    return [verdict, *findings]


def _forecast_with_retries(
    config: Config, locations: Sequence[Location], context: RecoveryContext
) -> RecoveryForecast:
    # An empty node has only the key files, and not the keys that this one has in memory.
    files = filter(None, (*config.backup.encryption_key_file, config.secrets.key_file))
    keys = expand_keys([load_key_file(path) for path in files])
    attempt = partial(
        forecast_recovery, config, locations, keys, context.members, context.spool_dir
    )
    forecast = attempt()
    for delay_s in _RETRY_DELAYS_S if context.wait is None else ():
        has_failed = _judge_forecast(forecast, context).level is Level.FAIL
        if not has_failed or list_unreadable(forecast.readings):
            break
        time.sleep(delay_s)
        forecast = attempt()
    return forecast


def _judge_forecast(forecast: RecoveryForecast, context: RecoveryContext) -> Finding:
    """Describe a forecast without the hint of its hold, which would replace a running cluster."""
    timeline = context.timeline
    decision = forecast.decision
    latest = forecast.latest
    if decision.action is RecoveryAction.FOUND:
        text = "an empty node would start a new cluster, because it would find no backups"
        if timeline is None:
            return Finding(Level.WARN, _SUBJECT, text, "if there are some, check the destinations")
        return Finding(Level.FAIL, _SUBJECT, text, _BACK_UP)
    if decision.action is not RecoveryAction.RESTORE or latest is None:
        assert decision.hold is not None
        return _report_obstacle(decision.hold.reason, _choose_remedy(forecast, timeline))
    if timeline not in (None, latest.timeline):
        reason = f"it would restore timeline {latest.timeline}, but this node serves {timeline}"
        return _report_obstacle(reason, _BACK_UP)
    readable = (reading.name for reading in forecast.readings if reading.error is None)
    uploaded = max(context.uploaded.get(name, 0) for name in readable)
    if uploaded > latest.revision:  # The loss of the newest segment leaves no gap yet.
        reason = f"revision {uploaded} was stored, but the backups end at {latest.revision}"
        return _report_obstacle(reason, _BACK_UP)
    state = f"revision {latest.revision} of {rfc3339(latest.time_ms)}"
    return ok_finding(_SUBJECT, f"an empty node would recover {state}")


def _choose_remedy(forecast: RecoveryForecast, timeline: str | None) -> str:
    if list_unreadable(forecast.readings):
        return "repair the access; at least one destination must allow listing and reading"
    latest = forecast.latest
    if (
        latest
        and latest.timeline == timeline
        and forecast.lasting_claims
        and not latest.possible_loss
    ):
        claims = f"{CLAIMS}heroctl-*-{forecast.lasting_claims[0].timeline}.*.claim"
        return f"if that recovery's machine is permanently gone, delete {claims} everywhere"
    return _BACK_UP


def _report_obstacle(reason: str, action: str) -> Finding:
    return Finding(Level.FAIL, _SUBJECT, f"an empty node would not recover: {reason}", action)


def _check_peers(config: Config, context: RecoveryContext) -> list[Finding]:
    """Warn about a configured peer that is not a member, because a recovery waits for each."""
    if not context.members:
        return []
    survey = survey_replacements(config.cluster.name, context.members, config.raft.peers)
    if (hold := find_missing_peer(survey, silent_s=0.0)) is None:
        return []
    text = f"if only the members were replaced, the recovery would wait: {hold.reason}"
    return [Finding(Level.WARN, _SUBJECT, text, "start those nodes, or remove them from the peers")]


def _check_sign_uploads(
    locations: Sequence[Location], forecast: RecoveryForecast, warnings: Sequence[str]
) -> list[Finding]:
    """Report failed uploads of the sign, and the destinations that will refuse the next one."""
    results = call_in_parallel({each.name: partial(_probe_overwrite, each) for each in locations})
    locked = [result for result in results.values() if isinstance(result, Finding)]
    has_unlocked = any(each.sign and results[each.name] is None for each in forecast.readings)
    # A recovery uses the newest sign, so one readable destination without a lock is enough.
    level = Level.WARN if locked and has_unlocked else Level.FAIL
    findings = [Finding(level, _SUBJECT, warning) for warning in warnings]
    findings += (replace(finding, level=level) for finding in locked)
    for error in results.values():
        if isinstance(error, HeroctlError):
            text = f"the sign of life and a recovery need uploads to {CLAIMS}: {error.message}"
            findings.append(Finding(Level.FAIL, _SUBJECT, text, error.hint or ""))
    return findings


def _probe_overwrite(location: Location) -> Finding | None:
    """Upload a probe beside the sign twice, and report a denial of the second upload.

    Raises:
        StorageError: The destination failed in another way.
    """
    assert location.claims is not None
    claims = Watchdog().guard(location.claims)
    name = PROBE + secrets.token_hex(8)
    claims.put_bytes(name, b"first")
    try:
        claims.put_bytes(name, b"second")
    except StorageDenied as error:
        text = f"the sign of life cannot be renewed, because overwrites are denied: {error.message}"
        action = f"exempt {CLAIMS} from the bucket's lock, or add an unlocked destination"
        return Finding(Level.FAIL, _SUBJECT, text, action)
    finally:
        delete_probe(claims, name)  # The destination's own checks report a denied deletion.
    return None
