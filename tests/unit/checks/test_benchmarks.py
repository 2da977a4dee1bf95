"""Tests that the benchmarks exist and are well-formed, without running them."""

from __future__ import annotations

import argparse
import inspect
import sys
from importlib import import_module

import pytest

from tests.harness.paths import ROOT

NAMES = sorted(path.stem for path in (ROOT / "benchmarks").glob("bench_*.py"))
REQUIRED = {
    *("bench_embedded", "bench_etcd", "bench_failover", "bench_growth", "bench_million"),
    *("bench_library", "bench_restore", "bench_snapshot", "bench_startup"),
}


def test_required_benchmarks_exist() -> None:
    """These measure the project's goals, which `scripts/bench NAME` prints."""
    assert set(NAMES) >= REQUIRED


@pytest.mark.parametrize("name", NAMES)
def test_benchmark_has_a_question_a_main_and_unique_keys(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [str(ROOT), *sys.path])
    module = import_module(f"benchmarks.{name}")
    question = (module.__doc__ or "").partition("\n")[0]
    assert question.startswith("How ") and question.endswith(".")
    assert len(question) <= 100
    parser = argparse.ArgumentParser()
    getattr(module, "add_arguments", lambda _: None)(parser)
    options = vars(parser.parse_args([]))
    assert list(inspect.signature(module.main).parameters) == ["as_json", *options]
    keys = [line.key for line in module.LINES]
    assert len(keys) == len(set(keys)) > 0
    assert all(line.at_most is None or line.at_least is None for line in module.LINES)
