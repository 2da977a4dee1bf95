"""An empty member checks its destinations less and less often, until it may found a cluster."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from heroctl_core.config.model import Backup, Config, Storage
from heroctl_core.node.founding_hold import FoundingHold
from heroctl_core.raft.generations.rules import Hold
from tests.harness.clock import ManualClock


class Member:
    """The runtime of an empty member, which records when it reads its destination."""

    def __init__(self, destination: Path) -> None:
        self.header: object = None
        self.generations = SimpleNamespace(hold=None)
        self.checks_s: list[int] = []
        self._config = Config(backup=Backup(storage=(Storage("local", "far", path=destination),)))
        self._clock = ManualClock()
        self._now_s = 0
        self._hold = FoundingHold(cast(Any, self), self._get_config, self._clock)

    def _get_config(self) -> Config:
        self.checks_s.append(self._now_s)
        return self._config

    def run_for(self, seconds: int) -> Hold | None:
        for _ in range(seconds):
            self._now_s += 1
            self._clock.advance(1)
            self._hold.check_if_due()
        return self.generations.hold

    def set_hold(self, hold: Hold | None) -> None:
        self.generations.hold = hold

    def check_running(self) -> None:
        pass

    def call(self, function: Callable[[], None]) -> Future[None]:
        future: Future[None] = Future()
        future.set_result(function())
        return future


@pytest.fixture
def member(tmp_path: Path) -> Member:
    """A member whose destination does not exist."""
    return Member(tmp_path / "far")


def test_checks_back_off_and_end_with_the_outage(member: Member, tmp_path: Path) -> None:
    hold = member.run_for(100)
    assert hold is not None and "far may have backups" in hold.reason
    (tmp_path / "far").mkdir()
    assert member.run_for(100) is None
    assert member.checks_s == [1, 3, 7, 15, 31, 61, 91, 121]


def test_member_that_joins_at_once_never_shows_the_reason(member: Member) -> None:
    member.header = object()
    hold = member.run_for(10)
    assert hold is not None and hold.is_routine and not member.checks_s
