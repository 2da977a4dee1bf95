"""The conditions that a cluster can be in, with their words and advice. `health.py` chooses one."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

from heroctl_core.base.deferred import dataclass

Severity = Literal["ok", "none", "warn", "bad"]  # "none" means that too little is known.


@dataclass(frozen=True, slots=True)
class Advice:
    """The operator's next step. `action` is an alert's own way to say it in one line."""

    text: str
    commands: tuple[str, ...] = ()
    action: str = ""

    @property
    def line(self) -> str:
        """The text and the commands in one line."""
        return self.action or ": ".join(filter(None, (self.text, " && ".join(self.commands))))

    def is_stated_in(self, texts: Iterable[str]) -> bool:
        """Check whether one of `texts` already gives this advice."""
        return any(self.line.lower() in text.lower() for text in texts)


@dataclass(frozen=True, slots=True)
class Condition:
    """A state of the cluster, as seen by one node.

    Attributes:
        words: What every command and page calls it.
        meaning: What it means for the operator, if the words do not say so.
        advice: The next step, if there is one.
        alert: The alert whose more specific advice applies while it is active.
    """

    words: str
    severity: Severity
    meaning: str = ""
    advice: Advice | None = None
    alert: str = ""


_WRITABLE: Final = "accepting writes"
_NO_QUORUM: Final = "read-only (no quorum)"
_CHECK_NODES: Final = Advice("check the nodes' disks and network")
_FIND_CAUSE: Final = Advice("find and fix the cause", ("heroctl backup doctor",))
RUN_RESTORE_TEST: Final = Advice(
    "run a restore test", ("heroctl backup run && heroctl backup test --run",)
)
START_NODES: Final = {  # These are keyed by whether the node has a systemd unit.
    True: Advice(
        "start the missing nodes on their machines", ("sudo systemctl start heroctl-server",)
    ),
    False: Advice(
        "start each missing node, with its own program or with", ("heroctl server --config FILE",)
    ),
}

NOT_A_MEMBER: Final = Condition(
    "not a member yet",
    "warn",
    "this node is not a member yet, so it knows nothing about the cluster's health",
)
STARTING: Final = Condition("starting", "warn", "this node is still starting")
CONTESTED: Final = Condition(
    "read-only (split-brain conflict)",
    "bad",
    "this node has found a rival: the previous cluster, or another restore",
    Advice("decide which cluster to keep; the node's CONTESTED warning has the commands"),
)
SUSPENDED: Final = Condition(
    "read-only (restored elsewhere)",
    "bad",
    "this node has stopped participating, because the cluster was restored elsewhere",
    Advice("wait for this node to join the restored cluster, and do not force a bootstrap"),
)
# This node may be the one that is cut off, so the others are not said to be down.
NO_MAJORITY: Final = Condition(
    _NO_QUORUM, "bad", "this node cannot reach a majority of the voters", alert="read_only"
)
NO_LEADER: Final = Condition(
    _NO_QUORUM, "bad", "this node has no leader", _CHECK_NODES, "read_only"
)
NOT_READY: Final = Condition(
    "not accepting writes",
    "bad",
    "this node has a quorum, but is not ready for writes",
    alert="read_only",
)
REHEARSAL: Final = Condition(
    "rehearsal",
    "warn",
    "this cluster makes no backups and sends no alerts",
    Advice("do not use it in production"),
)
PAUSED: Final = Condition(
    "paused since the restore",
    "warn",
    "backups, alerts and expiry are suspended",
    Advice("after checking the restored state, run", ("heroctl cluster resume",)),
)
UNCONFIRMED: Final = Condition(
    "unconfirmed since the restore",
    "warn",
    "backups are on hold until the old cluster is known to be gone",
    alert="backup_blocked",
)
NOT_SAFE: Final = Condition("not safe", "bad", "the cluster still accepts writes", _FIND_CAUSE)
UNREADABLE_BACKUPS: Final = Condition("the backups cannot be read", "bad", advice=_FIND_CAUSE)
DEGRADED: Final = Condition("degraded (a voter is missing)", "warn", alert="member_missing")
# These three are the setup steps without which a site loss may lose everything.
BACKUPS_OFF: Final = Condition(_WRITABLE, "warn", "backups are off", Advice("turn backups on"))
KEY_NOT_COPIED: Final = Condition(
    _WRITABLE, "warn", "no copy of the cluster key is confirmed", alert="key_not_copied"
)
UNTESTED: Final = Condition(_WRITABLE, "warn", "no restore test has passed yet", RUN_RESTORE_TEST)
BACKUPS_UNKNOWN: Final = Condition(_WRITABLE, "none", "this node cannot vouch for the backups yet")
HAS_PROBLEMS: Final = Condition(_WRITABLE, "warn")
HEALTHY: Final = Condition("healthy", "ok")
