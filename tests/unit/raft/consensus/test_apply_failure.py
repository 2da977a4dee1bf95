"""The error for a log entry that cannot be applied."""

from __future__ import annotations

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.errors import StateDefect
from heroctl_core.raft.consensus.apply_failure import explain_apply_failure
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp


def test_error_names_the_log_index_once() -> None:
    command = pack([99, 1, bytes(16), 0, "operator", "test", []])
    with pytest.raises(StateDefect) as raised:
        StateMachine().apply(command, Stamp(7, 0))
    assert explain_apply_failure(7, raised.value).message == (
        "log index 7 cannot be applied: command kind 99 version 1 is not known to this release"
    )
    other = explain_apply_failure(7, StateDefect("a row is missing a field"))
    assert other.message == "log index 7 cannot be applied: a row is missing a field"
