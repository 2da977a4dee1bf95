"""Read what only earlier releases left in a data directory.

- Up to 0.6.0, there was no key cache.
- Up to 0.7.0, the marker of the lock pause stored only when the pause began.
- Up to 0.12.0, a restored standalone node counted as confirmed without a declaration.
- The first releases did not record the calls of `after_restore`, for which
  node/hooks/restore_hooks.py writes a baseline.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ... import limits
from ...base.codec import unpack
from ...crypto.sealed import read_wrapping_key_id
from ...state.extensions import SHARED_CONFIG
from ...state.machine import StateMachine
from ...state.secrets import KEYRING_KEY
from ...state.shared_config import SHARED_CONFIG_KEY
from .checks import read_receipt
from .directory import DataDirectory
from .header import Header


def infer_key_in_use(header: Header, machine: StateMachine) -> str | None:
    """Return the id of the key that has sealed the state of a node without a key cache.

    Its key file does not show that, because it may have been replaced together with the program.
    """
    sealed = None
    if (keyring := machine.get("keyring", KEYRING_KEY)) is not None:
        sealed = unpack(keyring)["wrapped"]
    elif len(header.lineage) == 1:  # A restore leaves this row sealed with the snapshot's key.
        sealed = machine.get(SHARED_CONFIG, SHARED_CONFIG_KEY)
    return None if sealed is None else read_wrapping_key_id(sealed)


def measure_elapsed_lock_pause_s(marker: Mapping[str, Any], time_ms: int) -> float:
    """Return how much of the pause has certainly passed, by a marker without `remaining_s`."""
    return max(0, time_ms - int(marker["confirmed_ms"]) - limits.LEADER_TIME_SLACK_MS) / 1000


def has_run_without_declaration(directory: DataDirectory) -> bool:
    """Check whether a restored standalone node has counted as confirmed without a declaration.

    Only its pause of locks has recorded that. Later receipts always have `others_destroyed`.
    """
    if directory.read_marker("locks") is None:
        return False
    return read_receipt(directory.path).get("others_destroyed") is not False
