"""What can be wrong with nodes, their disks, clocks and certificates: the functions of
alerts/rules.py. Pure."""

from __future__ import annotations

import math
from typing import Final

from .. import limits
from ..base.clock import rfc3339
from ..base.files import is_nearly_full
from ..base.formatting import age, size
from .alert import Fault, Found
from .facts import DAY_MS, Facts

READ_ONLY_MS: Final = 60_000  # an election takes a second
SILENT_S: Final = 300.0  # a machine that is started again takes less
CERTIFICATE_MS: Final = 14 * DAY_MS
CLOCK_S: Final = limits.LEADER_TIME_SLACK_MS / 1000
STATE_AHEAD_S: Final = 180.0  # a clock that jumped for a moment does less


def read_only(facts: Facts) -> Found:
    """This node takes no writes."""
    since_ms = facts.read_only_ms
    if since_ms is None or facts.now_ms - since_ms < READ_ONLY_MS:
        return {}
    told = f"{facts.node} takes no writes since {rfc3339(since_ms)}"
    return {facts.node: Fault(told, since_ms=since_ms)}


def member_missing(facts: Facts) -> Found:
    """Voters that do not answer."""
    return {
        name: _silent(name, facts.now_ms, seconds)
        for name, seconds in facts.silent.items()
        if seconds >= SILENT_S
    }


def _silent(name: str, now_ms: int, seconds: float) -> Fault:
    if math.isinf(seconds):
        return Fault(f"{name} has not answered")
    told = f"{name} has not answered for {age(int(seconds))}"
    return Fault(told, since_ms=now_ms - int(seconds * 1000))


def clock_wrong(facts: Facts) -> Found:
    """Members whose clocks are not as most are."""
    return {
        name: Fault(
            f"the clock of {name} is {age(int(abs(ahead_s)))} "
            f"{'ahead of' if ahead_s > 0 else 'behind'} the others"
        )
        for name, ahead_s in facts.clocks.items()
        if abs(ahead_s) > CLOCK_S
    }


def time_ahead(facts: Facts) -> Found:
    """The state's time came from a clock that was wrong."""
    if facts.state_ahead_s <= STATE_AHEAD_S:
        return {}
    ahead = f"the state's time is {age(int(facts.state_ahead_s))} ahead of the clocks"
    return {"": Fault(ahead, "tokens expire early, and what is written is dated so")}


def time_behind(facts: Facts) -> Found:
    """Report a state time that has not yet followed clocks that were set forward."""
    if -facts.state_ahead_s <= STATE_AHEAD_S:
        return {}
    behind = f"the state's time is {age(int(-facts.state_ahead_s))} behind the clocks"
    return {"": Fault(behind, "writes get old dates, and current metric samples may be refused")}


def state_differs(facts: Facts) -> Found:
    """Nodes with the same log have different states."""
    return {} if facts.diverged is None else {"": Fault(facts.diverged)}


def contested(facts: Facts) -> Found:
    """Two generations serve."""
    told = f"the generation that was restored on {facts.node} is contested by other nodes"
    return {facts.node: Fault(told)} if facts.contested else {}


def certificate_expires(facts: Facts) -> Found:
    """Files that are valid for some days more."""
    return {
        path: Fault(
            f"{path} of {facts.node} expires in {age((end_ms - facts.now_ms) // 1000)}",
            since_ms=end_ms - CERTIFICATE_MS,
        )
        for path, end_ms in facts.certificates.items()
        if 0 < end_ms - facts.now_ms < CERTIFICATE_MS
    }


def certificate_expired(facts: Facts) -> Found:
    """Files that let nobody in any more."""
    return {
        path: Fault(
            f"{path} of {facts.node} has expired", "new connections are refused", since_ms=end_ms
        )
        for path, end_ms in facts.certificates.items()
        if end_ms <= facts.now_ms
    }


def disk_nearly_full(facts: Facts) -> Found:
    """That of the data folder."""
    free, whole = facts.disk
    if not is_nearly_full(free, whole):
        return {}
    where = f"the disk of {facts.data_dir} on {facts.node}"
    return {facts.node: Fault(f"{where} has {size(free)} left of {size(whole)}")}


def find_evaluation_failures(facts: Facts) -> Found:
    """Find the facts and rules that could not be evaluated."""
    return {
        part: Fault(f"{facts.node} cannot evaluate {part}", cause)
        for part, cause in facts.failures.items()
    }


def channel_failing(facts: Facts) -> Found:
    """Who would not hear of any of this."""
    told = f"takes no alerts of {facts.node}"
    return {name: Fault(f"channel {name} {told}", why) for name, why in facts.failing.items()}
