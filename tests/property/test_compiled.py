"""The compiled state machine must match the interpreted one, or nodes would diverge."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from heroctl_core.base.codec import pack, unpack
from heroctl_core.state.envelope import VERSION
from heroctl_core.state.outcome import Stamp
from tests.harness.compiled_wheel import unpack_compiled_wheel
from tests.harness.paths import PROGRAMS, ROOT
from tests.harness.programs.compiled_machine import replay_log
from tests.harness.samples.command_strategies import BODIES, NOW_MS, commands, junk, packable

pytestmark = pytest.mark.process

Log = list[tuple[bytes, int, int]]

# The last -O option wins, and mypyc puts its own after CFLAGS.
UNOPTIMIZING_CC = """sh -c 'exec cc "$@" -O0' cc"""


@pytest.fixture(
    scope="module", params=["optimized", pytest.param("unoptimized", marks=pytest.mark.long)]
)
def wheel(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build and unpack the wheel, and return its directory.

    Both builds have the same C source. Users get the optimized one.
    """
    variables = [f"CC={UNOPTIMIZING_CC}"] if request.param == "unoptimized" else []
    return unpack_compiled_wheel(tmp_path_factory.mktemp("wheel"), *variables)


@pytest.fixture(scope="module")
def compiled(wheel: Path) -> Iterator[Callable[[Log], list[str]]]:
    """Yield a function that runs `replay_log` in the compiled build."""
    requested = [sys.executable, "-P", str(PROGRAMS / "compiled_machine.py")]
    with subprocess.Popen(
        requested, env={"PYTHONPATH": str(wheel)}, text=True, stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as other:  # fmt: skip
        assert other.stdin is not None and other.stdout is not None
        assert other.stdout.readline().strip().endswith(".so")

        def ask(log: Log) -> list[str]:
            assert other.stdin is not None and other.stdout is not None
            other.stdin.write(pack([list(entry) for entry in log]).hex() + "\n")
            other.stdin.flush()
            answers: list[str] = unpack(bytes.fromhex(other.stdout.readline()))
            return answers

        yield ask
        other.stdin.close()


@st.composite
def malformed_commands(draw: st.DrawFn) -> tuple[bytes, Stamp]:
    """Draw a command with one field replaced by an arbitrary value, or arbitrary bytes."""
    kind = draw(st.sampled_from(sorted(BODIES)))
    body: list[Any] = list(draw(BODIES[kind]))
    body[draw(st.integers(0, len(body) - 1))] = draw(junk)
    head = [kind, draw(st.integers(0, VERSION + 1)), draw(st.binary(min_size=16, max_size=16))]
    parts = [*head, NOW_MS, "operator", "test", body]
    if draw(st.integers(0, 9)) == 0:
        parts[draw(st.integers(0, 6))] = draw(junk)
    data = pack(parts) if packable(parts) else draw(st.binary(max_size=60))
    return data, Stamp(1, NOW_MS)


@settings(max_examples=100, suppress_health_check=list(HealthCheck))
@given(history=st.lists(commands() | malformed_commands(), max_size=30))
def test_compiled_machine_matches_interpreted(
    history: list[tuple[bytes, Stamp]], compiled: Callable[[Log], list[str]]
) -> None:
    log = [(command, stamp.index, stamp.time_ms) for command, stamp in history]
    assert compiled(log) == replay_log(log)


@pytest.mark.long
@pytest.mark.parametrize("wheel", ["optimized"], indirect=True)
def test_compiled_build_passes_state_tests(wheel: Path) -> None:
    tests = ["tests/unit/state", "tests/property/test_state.py"]
    tests.append("tests/property/test_validation.py")
    options = ["--quiet", "-p", "no:cacheprovider", "--hypothesis-profile", "few"]
    # The package is imported first, because pytest puts the checkout at the front of the path.
    program = (
        "import pytest, heroctl_core.state.machine as machine\n"
        "assert machine.__file__.endswith('.so')\n"
        "raise SystemExit(pytest.main())"
    )
    done = subprocess.run(
        [sys.executable, "-P", "-c", program, *options, *tests],
        env={**os.environ, "PYTHONPATH": f"{wheel}:{ROOT}"},
        cwd=ROOT, capture_output=True, text=True,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
