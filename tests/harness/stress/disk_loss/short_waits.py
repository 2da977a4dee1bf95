"""Shorten the waits of a recovery in every Python process of a machine."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from heroctl_core.backup.runs.scheduling import retry_after_ms

# The old node is dead before its replacement starts, so the first three only cost time. The others
# are delays before a retry.
SHORT_WAITS: Final = {
    "heroctl_core.recovery.automatic.rules.SILENCE_S": 0.5,
    "heroctl_core.node.auto_recovery.runner._READ_INTERVAL_S": 0.25,
    "heroctl_core.node.restores.confirmation.CLAIM_WAIT_S": 0.2,
    "heroctl_core.node.restores.confirmation._RETRY_S": (0.5, 1.0),
    "heroctl_core.recovery.automatic.procedure._FETCH_DELAY_S": (0.5, 1.0),
    "heroctl_core.backup.runs.scheduler._RETRY_S": 1.0,
    "heroctl_core.backup.runs.upload.retry_after_ms": partial(retry_after_ms, waits_ms=(500, 1000)),
}
_STARTUP_MODULE: Final = f"""\
from tests.harness.fast_timers import replace_constants
from {__name__} import SHORT_WAITS

replace_constants(SHORT_WAITS)
"""


def write_startup_module(directory: Path) -> None:
    """Shorten the waits of each process that has `directory` first in its PYTHONPATH.

    This also reaches `heroctl server`, and the process that `connect` starts.
    """
    (directory / "sitecustomize.py").write_text(_STARTUP_MODULE)
