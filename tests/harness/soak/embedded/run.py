"""Run the stages of the embedded soak test, and print its progress and its results."""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

from heroctl_core.errors import HeroctlError
from tests.harness.leader_stalls import measure_leader_stalls
from tests.harness.releases import install_release

from ..requirements import Requirement, format_requirement
from ..site import START, SoakFailure, describe_failure
from . import results
from .calendar import plan_service_days
from .scenario import EmbeddedScenario
from .site import EmbeddedSite


def run_embedded_soak(directory: Path, day_count: int, release: str | None) -> list[str]:
    """Test a release, or else this code, and return the requirements that it does not meet."""
    env = {}
    if release:
        installed = install_release(directory / "release")
        env = {"PYTHONPATH": str(installed), "PYTHONSAFEPATH": "1"}
    with EmbeddedSite(directory, env) as site:
        requirements = _age_service(EmbeddedScenario(site), day_count)
    print("", *map(format_requirement, requirements), sep="\n", flush=True)
    stalls = measure_leader_stalls(directory / "stalls", _write_launcher(directory, env))
    requirements.append(results.judge_stalls(stalls))
    print(format_requirement(requirements[-1]), end="\n\n")
    return [each.subject for each in requirements if each.is_met is False]


def _write_launcher(directory: Path, env: Mapping[str, str]) -> str:
    """Write a script that runs Python with further variables, and return its path."""
    command = ["env", *(f"{name}={value}" for name, value in env.items()), sys.executable]
    script = directory / "python"
    script.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    script.chmod(0o700)
    return str(script)


def _age_service(scenario: EmbeddedScenario, day_count: int) -> list[Requirement]:
    """Run up to the first stage that fails."""
    started_s = time.monotonic()
    samples = []
    problems = []
    for stage, note, run_stage in _list_stages(scenario, day_count):
        try:
            run_stage()
            samples.append(scenario.take_sample(stage))
        except (SoakFailure, HeroctlError) as error:
            problems = describe_failure(stage, error)
            break
        figures = results.format_sample(samples[-1])
        print(f"{time.monotonic() - started_s:5.0f} s  {figures}  {note}".rstrip(), flush=True)
    memory = [results.judge_peak(samples), results.judge_growth(samples)] if samples else []
    if problems:  # A run that ended early can miss a requirement, but cannot meet it.
        memory = [replace(each, is_met=None) if each.is_met else each for each in memory]
    return [results.judge_operation([*scenario.log_problems, *problems]), *memory]


def _list_stages(
    scenario: EmbeddedScenario, day_count: int
) -> Iterator[tuple[str, str, Callable[[], None]]]:
    """Yield the name of each stage, its events, and the function that runs it."""
    yield "setup", "", scenario.set_up
    for day in plan_service_days(START, day_count):
        events = (day.deploy, day.mishap, "a restore test" if day.is_new_month else None)
        yield f"day {day.number}", ", ".join(filter(None, events)), partial(scenario.run_day, day)
    last_day, next_day = plan_service_days(START, day_count + 1)[-2:]
    recover = partial(scenario.recover_from_disaster, last_day, next_day)
    yield "recovery", "all disks deleted", recover
