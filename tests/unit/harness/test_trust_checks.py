"""Tests for the checks of ages, watches and revoked tokens that scripts/faults uses."""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path

import pytest

from tests.harness.stress.trust.age_check import AgeSample, ReadKind, check_ages
from tests.harness.stress.trust.age_journal import load_samples, record_sample
from tests.harness.stress.trust.feed import find_first_missing
from tests.harness.stress.trust.token_check import TokenWrite, WriteOutcome, check_tokens
from tests.harness.stress.trust.watch_check import SILENCE, Interruption, WatchRecord, check_watches

ACKNOWLEDGED_S = [10.0, 20.0]
COMPACTED = Interruption("consumer", "Compacted", 5, 30.0, 30.5, ("n1",))
SILENT = Interruption("watch", SILENCE, 5, 10.0, 35.0, ("n1",))


def make_reads(start_s: int, end_s: int, first_missing: int = 6) -> list[AgeSample]:
    times = [tenths / 10 for tenths in range(10 * start_s, 10 * end_s)]
    return [AgeSample(ReadKind.STALE, "n1", at, 0.0, first_missing, at + 0.01) for at in times]


@pytest.mark.parametrize(
    ("values", "missing"),
    [([], 0), ([0, 1], 2), (list(range(3, 11)), 11), ([8, 1, 10, 11, 4, 5, 6, 7], 9)],
)
def test_rows_show_the_oldest_missing_write(values: list[int], missing: int) -> None:
    assert find_first_missing(values) == missing


@pytest.mark.parametrize(
    ("started_s", "age_s", "missing", "violations"),
    [
        (25.0, 3.9, 1, 1),
        (25.0, 4.0, 1, 0),
        (25.0, 4.0, 0, 1),
        (25.0, 0.0, 2, 0),
        (25.0, math.inf, 0, 0),
        (19.0, 0.0, 1, 0),
    ],
)
def test_age_must_cover_the_lag_at_the_start_of_a_read(
    started_s: float, age_s: float, missing: int, violations: int
) -> None:
    sample = AgeSample(ReadKind.STALE, "n1", started_s, age_s, missing, ended_s=99.0)
    assert len(check_ages([sample], ACKNOWLEDGED_S, 0.0).violations) == violations


def test_worst_excess_is_printed_even_within_the_tolerance() -> None:
    ages = (9.0, 4.25, 4.5)
    samples = [AgeSample(kind, "n1", 25.0, age, 1, 25.0) for kind in ReadKind for age in ages]
    verdict = check_ages(samples, ACKNOWLEDGED_S, 0.0)
    assert not verdict.list_violations()
    assert "3 stale reads" in verdict.format_line()
    assert "worst excess over the reported age 0.75 s" in verdict.format_line()


def test_checks_fail_without_observations() -> None:
    ageless = AgeSample(ReadKind.STALE, "n1", 0.0, math.inf, 0, 0.0)
    assert (
        "ages: observed no stale reads; the run may be too short"
        in check_ages([ageless], [], 0.0).list_violations()
    )
    watches = check_watches([WatchRecord("consumer", True, 0)], [], [], 0.0)
    assert (
        "watches: observed no resumed watches; the run may be too short"
        in watches.list_violations()
    )
    tokens = check_tokens([TokenWrite("n1", "k", 0.0, 9.0, WriteOutcome.UNREACHABLE)], (), 0.0)
    assert tokens.list_violations() == [
        "tokens: observed no accepted writes with valid tokens; the run may be too short",
        "tokens: observed no writes with revoked tokens; the run may be too short",
    ]


def test_journal_skips_a_line_that_was_cut_off(tmp_path: Path) -> None:
    sample = AgeSample(ReadKind.EMBEDDED, "n1", 1.0, math.inf, 3, 2.0)
    record_sample(tmp_path, sample)
    (tmp_path / "killed.jsonl").write_text('["stale')
    assert load_samples(tmp_path) == [sample]


@pytest.mark.parametrize(
    ("delivered", "violations"),
    [([3, 4, 5], 0), ([4, 5], 1), ([2, 3], 1), ([3, 5], 1), ([3, 3, 4], 1), ([3, 5, 4], 1)],
)
def test_watch_must_deliver_each_change_once_in_order(
    delivered: list[int], violations: int
) -> None:
    record = WatchRecord("watch", False, 3, delivered)
    assert len(check_watches([record], [], [], 0.0).violations) == violations


@pytest.mark.parametrize("gap", [COMPACTED, SILENT])
def test_interruption_is_wrong_only_if_a_reachable_node_had_the_change(gap: Interruption) -> None:
    def count_violations(gap: Interruption, reads: list[AgeSample]) -> int:
        return len(check_watches([], [gap, gap], reads, 0.0).violations)

    assert count_violations(gap, make_reads(0, 40)) == 1
    assert count_violations(replace(gap, holders=()), make_reads(0, 40)) == 0
    assert count_violations(replace(gap, holders=("n2",)), make_reads(0, 40)) == 0
    assert count_violations(gap, make_reads(31, 40)) == 0
    assert count_violations(gap, make_reads(0, 30)) == 0
    assert count_violations(gap, make_reads(0, 28) + make_reads(32, 40)) == 0
    assert count_violations(gap, make_reads(0, 30, first_missing=5) + make_reads(30, 40)) == 0


@pytest.mark.parametrize("outcome", WriteOutcome)
def test_late_write_must_be_neither_acknowledged_nor_stored(outcome: WriteOutcome) -> None:
    late = TokenWrite("n1", "key", revoked_s=10.0, sent_s=12.1, outcome=outcome)
    assert check_tokens([late], {"key"}, 0.0).violations
    assert bool(check_tokens([late], (), 0.0).violations) == (outcome is WriteOutcome.ACCEPTED)
    assert not check_tokens([replace(late, sent_s=12.0)], {"key"}, 0.0).violations
