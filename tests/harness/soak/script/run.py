"""Age both variants of the script at the same time, and print their progress and their results."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Mapping
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from tests.harness.releases import install_release

from ..requirements import format_requirement
from ..site import SoakFailure
from . import results
from .results import ScriptHistory
from .scenario import ScriptOptions, ScriptScenario, Variant
from .site import open_script_site


def run_script_soak(directory: Path, options: ScriptOptions, release: str | None) -> list[str]:
    """Test a release, or else this code, and return the requirements that it does not meet."""
    print(f"seed {options.seed}", flush=True)
    env = {}
    if release:
        env = {"PYTHONPATH": str(install_release(directory / "release"))}
    with ProcessPoolExecutor(len(Variant), multiprocessing.get_context("spawn")) as pool:
        histories = list(pool.map(partial(_age_script, directory, options, env), Variant))
    problems = []
    for variant, history in zip(Variant, histories, strict=True):
        requirements = results.judge_history(history, options.effective_retention_days)
        print(f"\n{variant.upper()}", *map(format_requirement, requirements), sep="\n")
        print(results.format_kills(history.runs), results.format_warnings(history.runs), sep="\n")
        problems += [f"{variant}: {each.subject}" for each in requirements if each.is_met is False]
    print()
    return problems


def _age_script(
    directory: Path, options: ScriptOptions, env: Mapping[str, str], variant: Variant
) -> ScriptHistory:
    """Run up to the first run that needs an operator."""
    started_s = time.monotonic()
    with open_script_site(directory / variant.name.lower(), env) as site:
        scenario = ScriptScenario(site, variant, options)
        for day in range(1, options.day_count + 1):
            try:
                usage = scenario.run_day()
            except SoakFailure as error:
                return scenario.build_history(str(error))
            figures = ", ".join(f"{name} {value:g}" for name, value in sorted(usage.items()))
            elapsed_s = time.monotonic() - started_s
            print(f"{elapsed_s:5.0f} s  day {day:3}  {variant:10}  {figures}\n", end="", flush=True)
        return scenario.build_history(None)
