"""The jobs of the GitHub workflows run every test and every simulation, and none twice.

The real scripts run in a copy in which they find no tools, and record their calls of them.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import tomllib
from collections.abc import Callable, Iterable, Iterator
from itertools import combinations, pairwise
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.harness.paths import ROOT
from tests.harness.simulation.simulate import _WORLDS
from tests.harness.tiers import list_directory_markers

pytestmark = pytest.mark.process

Call = tuple[str, ...]
RunCi = Callable[..., list[Call]]

# Each call is recorded with one write, because some run in the background.
FAKE_ENVIRONMENT = r"""
set -euo pipefail
root=$PWD venv=$PWD/.venv
say() { :; }
fail() { echo "$1" >&2; exit 1; }
record() { local IFS=$'\t'; echo "$*" >>"$root/calls"; [ "$*" != "${FAILING_CALL:-}" ]; }
python() {
  if [ "$1 $2" = "-m pytest" ]; then shift 2; record pytest "${@/*.xml/XML}"; else echo 2; fi
}
mypy() { record mypy "$@"; }
ruff() { record ruff "$@"; }
id() { echo 0; }
apt-get() { :; }
micromamba() { :; }
npm() { :; }
command_not_found_handle() { :; }
"""


@pytest.fixture
def run_ci(tmp_path: Path) -> RunCi:
    """Return a function that runs `.ci/run` and returns its calls of pytest, mypy and ruff."""
    for name in (".ci", "scripts"):
        shutil.copytree(ROOT / name, tmp_path / name)
    (tmp_path / "scripts/lib/environment.sh").write_text(FAKE_ENVIRONMENT)
    for name in ("bin", "tests", ".run/docker", ".run/exim"):
        (tmp_path / name).mkdir(parents=True)
    for module in ROOT.glob("tests/*.py"):
        (tmp_path / "tests" / module.name).touch()
    for name in ("bash", "dirname", "mktemp", "rm", "uname"):
        (tmp_path / "bin" / name).symlink_to(str(shutil.which(name)))
    (tmp_path / "bin/python3").symlink_to(str(shutil.which("true")))
    calls = tmp_path / "calls"

    def run(arguments: str = "", failing: Call = ()) -> list[Call]:
        calls.write_text("")
        environment = {"PATH": str(tmp_path / "bin"), "FAILING_CALL": "\t".join(failing)}
        subprocess.run([tmp_path / ".ci/run", *arguments.split()], env=environment, check=True)
        return [tuple(line.split("\t")) for line in calls.read_text().splitlines()]

    return run


def read_job(workflow: str, name: str) -> Any:
    return yaml.safe_load((ROOT / ".github/workflows" / workflow).read_text())["jobs"][name]


def expand_matrix(job: Any, text: str) -> list[str]:
    """Return `text` as each job of a matrix with one variable sees it."""
    [(variable, values)] = job["strategy"]["matrix"].items()
    return [text.replace("${{ matrix." + variable + " }}", value) for value in values]


def list_job_arguments(workflow: str, name: str) -> list[str]:
    job = read_job(workflow, name)
    return expand_matrix(job, job["with"]["arguments"])


def iter_possible_tests() -> Iterator[tuple[Path, frozenset[str]]]:
    """Yield each test module with each set of up to two markers that a test in it could add."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["pytest"]
    names = {line.partition(":")[0] for line in settings["ini_options"]["markers"]}
    names.remove("ceph")  # Only `scripts/test --ceph` installs its server.
    for path in sorted(ROOT.glob("tests/**/test_*.py")):
        module = path.relative_to(ROOT)
        for count in range(3):
            for markers in combinations(sorted(names), count):
                yield module, list_directory_markers(path).union(markers)


def is_selected(call: Call, module: Path, markers: frozenset[str]) -> bool:
    """Return whether a call of pytest runs a test with these markers."""

    def contains_module(paths: Iterable[str]) -> bool:
        return any(f"{module}/".startswith(f"{path}/") for path in paths)

    paths = [word for word in call if word.startswith("tests")] or ["tests"]
    ignored = [word.removeprefix("--ignore=") for word in call if word.startswith("--ignore=")]
    ignored += [value for option, value in pairwise(call) if option == "--ignore"]
    if call[0] != "pytest" or not contains_module(paths) or contains_module(ignored):
        return False
    expression = dict(pairwise(call)).get("-m", "True")
    return bool(eval(expression, {n: n in markers for n in re.findall(r"\w+", expression)}))


def test_parallel_jobs_together_run_what_ci_run_does(run_ci: RunCi) -> None:
    jobs = [run_ci(arguments) for arguments in list_job_arguments("ci.yml", "test")]
    assert all(jobs)
    assert sorted(call for calls in jobs for call in calls) == sorted(run_ci())


def test_any_failure_fails_its_job(run_ci: RunCi) -> None:
    for arguments in list_job_arguments("ci.yml", "test"):
        for call in run_ci(arguments):
            with pytest.raises(subprocess.CalledProcessError):
                run_ci(arguments, failing=call)


def test_each_test_runs_in_exactly_one_job(run_ci: RunCi) -> None:
    """If this fails for a new directory, add it to a group in scripts/test."""
    jobs = [*list_job_arguments("ci.yml", "test"), *list_job_arguments("nightly.yml", "long")]
    calls = [call for arguments in jobs for call in run_ci(arguments)]
    wrong = {}
    for module, markers in iter_possible_tests():
        if module.parent.name == "tests" and "long" in markers:
            continue  # These are static checks, which scripts/check runs whatever their markers.
        if (count := sum(is_selected(call, module, markers) for call in calls)) != 1:
            wrong[str(module)] = f"{count} jobs run a test marked {sorted(markers)}"
    assert wrong == {}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--system=unit", "there is no test group unit"),
        ("--system=process tests/e2e", "cannot be combined"),
        ("--system=process --long", "cannot be combined"),
    ],
)
def test_misused_group_is_refused(
    run_ci: RunCi, capfd: pytest.CaptureFixture[str], arguments: str, message: str
) -> None:
    with pytest.raises(subprocess.CalledProcessError):
        run_ci(arguments)
    assert message in capfd.readouterr().err


def test_every_simulation_runs_nightly_with_new_seeds() -> None:
    job = read_job("nightly.yml", "simulate")
    commands = expand_matrix(job, job["steps"][-1]["run"])
    options = [re.sub(r"^scripts/simulate --seeds \d+ ?", "", command) for command in commands]
    assert sorted(options) == sorted(world and f"--{world}" for world in _WORLDS)
