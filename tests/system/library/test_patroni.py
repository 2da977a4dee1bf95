"""PostgreSQL fails over on examples/patroni. tests/long has the whole scenario."""

from __future__ import annotations

import runpy
from importlib.metadata import version
from pathlib import Path
from unittest.mock import patch

import pytest

from heroctl_core import OutcomeUnknown
from tests.harness.sites.patroni_site import (
    EXAMPLE,
    MODES,
    kill_primary,
    lose_quorum,
    restart_patroni,
    run_site,
)

pytestmark = pytest.mark.system


@pytest.mark.parametrize(
    "mode",
    [mode if mode == "embed" else pytest.param(mode, marks=pytest.mark.long) for mode in MODES],
)
def test_patroni_never_has_two_primaries(tmp_path: Path, mode: str) -> None:
    with run_site(tmp_path, mode) as site:
        restart_patroni(site)
        kill_primary(site)
        lose_quorum(site)


def test_release_with_an_unknown_outcome_cannot_end_the_next_leadership(tmp_path: Path) -> None:
    from patroni.postgresql.mpp import get_mpp  # Only the tiers that run this install it.

    config = {"name": "db", "scope": "demo", "ttl": 120, "embed": {"data_dir": tmp_path}}
    store = runpy.run_path(str(EXAMPLE / "heroctl.py"))["HeroCtl"](config, get_mpp({}))
    with store._cp as cp:
        assert store.attempt_to_acquire_leader()
        first = store.get_cluster().leader
        with patch.object(cp.locks, "release", side_effect=OutcomeUnknown("it is delayed")):
            assert not store.delete_leader(first)
        assert store.attempt_to_acquire_leader()
        token = store.get_cluster().leader.version
        assert token > first.version  # A release is bound to its token.
        assert store.attempt_to_acquire_leader()
        assert store.get_cluster().leader.version == token


def test_example_pins_the_tested_patroni() -> None:
    assert f"patroni=={version('patroni')}" in (EXAMPLE / "requirements.txt").read_text().split()
