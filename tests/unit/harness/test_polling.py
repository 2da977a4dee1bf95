"""Tests for `wait`, which polls a condition."""

from __future__ import annotations

import pytest

from heroctl_core.errors import NoLeader
from tests.harness.polling import wait


def test_wait_returns_the_first_truthy_result() -> None:
    answers = iter([None, NoLeader("no leader"), 0, 7, 8])

    def ask() -> int | None:
        answer = next(answers)
        if isinstance(answer, NoLeader):
            raise answer
        return answer

    assert wait(ask) == 7


def test_timeout_names_the_last_error_and_others_propagate() -> None:

    def ask() -> None:
        raise NoLeader("no leader")

    with pytest.raises(AssertionError, match="not within 0 s: no leader"):
        wait(ask, 0)
    with pytest.raises(ZeroDivisionError):
        wait(lambda: 1 // 0)
