"""Every restore of a random backup history gives the right state or a justified refusal."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.harness.simulation.simulate import main, run_backups
from tests.harness.simulation.weakened_backups import BACKUPS_WITHOUT

SEEDS = 10
ONCE_FAILED = (120, 144, 151, 304, 798, 822)
WRONG = "wrong state"
REFUSED = "needless refusal"
SPLIT = "two clusters"
# After a change to the model, find new seeds with: scripts/simulate --seeds 500 --without RULE
CAUGHT_BY = {
    "backup-replaces": (100002, REFUSED),
    "backup-replaces-revision": (100003, WRONG),
    "backup-takeover": (100016, REFUSED),
    "backup-takeover-cluster": (100132, WRONG),
    "backup-takeover-record": (100078, WRONG),
    "backup-takeover-grace": (100026, WRONG),
    "backup-conflict": (100003, WRONG),
    "backup-reverted-disk": (100065, WRONG),
    "backup-started": (100001, "a defect"),
    "backup-pruned": (100200, WRONG),
    "backup-orphaned": (100006, WRONG),
    "backup-running-cluster": (100200, WRONG),
    "backup-lineage": (100215, REFUSED),
    "backup-gap": (100027, WRONG),
    "backup-former-versions": (100181, REFUSED),
    "backup-stored-end": (100027, WRONG),
    "backup-refusal": (2, WRONG),
    "backup-unlisted": (48, WRONG),
    "backup-unreadable-snapshot": (120, WRONG),
    "backup-unreadable-segment": (16, "unnamed object"),
    "backup-unreadable-rival": (61, WRONG),
    "backup-unreachable": (8, WRONG),
    "backup-exact-target": (22, REFUSED),
    "backup-watchdog": (3, "endless wait"),
    "backup-discovery": (13, REFUSED),
    "backup-claim": (0, SPLIT),
    "backup-claim-settled": (5, REFUSED),
    "backup-claim-own": (4, REFUSED),
    "backup-claim-quorum": (6, SPLIT),
    "backup-rival-recovery": (4, SPLIT),
    "backup-not-destroyed": (9, SPLIT),
    "backup-continued": (3, SPLIT),
    "backup-own-snapshots": (36, "foreign object"),
    "backup-own-segments": (672, "foreign object"),
    "backup-evidence": (8, "broken promise"),
    "backup-verify-reports": (8, "broken promise"),
    "backup-repair": (8, "no repair"),
    "backup-repair-paused": (84, "repair while paused"),
    "backup-repair-unreadable": (68, "needless repair"),
    "backup-repair-snapshot": (12, "no repair"),
    "backup-repair-hourly": (12, "too many snapshots"),
    "backup-failed-checks": (2, "false claim"),
    "backup-frequent-checks": (2, "false claim"),
    "backup-local-checks": (10, "false claim"),
    "backup-read-checks": (6, "false claim"),
}


@pytest.mark.slow
def test_random_histories_mostly_give_the_right_state_and_never_a_wrong_one() -> None:
    stats = Counter[str]()
    for seed in (*range(SEEDS), *ONCE_FAILED):
        run = run_backups(seed)
        assert run.violation is None, run.command()
        stats.update(run.stats)
    assert stats["right states"] > stats["refusals"] + stats["earlier states"]
    assert stats["refusals"] > 0


@pytest.mark.long
@pytest.mark.parametrize("rule", BACKUPS_WITHOUT)
def test_removing_a_rule_is_caught(rule: str) -> None:
    seed, symptom = CAUGHT_BY[rule]
    assert run_backups(seed).violation is None
    assert str(run_backups(seed, rule).violation).startswith(symptom)


def test_command_prints_how_to_repeat_a_failed_seed(capsys: pytest.CaptureFixture[str]) -> None:
    seed, _ = CAUGHT_BY["backup-conflict"]
    assert main(["--seeds", "1", "--start", str(seed), "--without", "backup-conflict"]) == 1
    assert f"--start {seed} --backups --without backup-conflict" in capsys.readouterr().out
