"""Describe the pause of locks after a restore, for `heroctl status` and the console.

`lock_pause_s` is what remains of the pause. Time in which no member runs does not count.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import StatusJson


def describe_lock_pause(status: StatusJson) -> str | None:
    """Say when locks are available again, or return None if they are not paused."""
    remaining_s = status["lock_pause_s"]
    if remaining_s == 0:
        return None
    if remaining_s is None and status["fencing"] in ("serving", "contested"):
        return "unavailable while another node may have replaced this one"
    if remaining_s is None:
        return "available two minutes after the restored cluster is confirmed"
    return f"available in {remaining_s} s, when the leases from before the restore have expired"
