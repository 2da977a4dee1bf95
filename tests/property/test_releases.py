"""An old log must give the rows that it gave when it was written. The oracle is release 0.5.0."""

from __future__ import annotations

import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from heroctl_core.base.codec import pack, unpack
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp
from tests.harness.paths import PROGRAMS, VECTORS
from tests.harness.samples.command_strategies import NOW_MS, commands

pytestmark = pytest.mark.process

# The modules that its state machine imports, as `git archive` wrote them.
ORACLE = VECTORS / "sources" / "state-machine-0.5.0.tar.xz"
History = list[tuple[bytes, Stamp]]
Result = tuple[list[str], str]  # outcomes and fingerprints
# Rejection messages whose wording has changed since that release, as old: new. Nodes do not
# compare messages, but callers may parse them, so each change has to be listed here.
REWORDED = {
    "is no text but ": "must be text, not ",
    "exists already at revision": "already exists at revision",
    "is no host name": "is not a host name",
    "(beyond ASCII as xn--...)": "(non-ASCII names as xn--...)",
    "which a URL's path writes as %XX": "which must be percent-encoded as %XX",
    "the first token was made already": "the first token has already been created",
    "is kept for callers without a token": "is reserved for callers without a token",
    "small letters and digits": "lowercase letters and digits",
    "locks are held already": "locks are already held",
    "no lock is held by such a lease": "no lock is held by the given lease",
    "its outcome is not kept any more": "so its outcome is no longer known",
    "must be a list that is not empty": "must be a non-empty list",
    "a list of operations that is not empty": "a non-empty list of operations",
    "was heard again": "has sent another heartbeat",
    "makes no bytes of": "returned a non-bytes value for",
    "a data key that is replaced": "a data key that has been replaced",
    "the state was written while this restore looked at it": (
        "the state changed while this restore was being prepared"
    ),
    "not all rows of the archive are there: restore it again": (
        "some rows of the archive were not received: restore it again"
    ),
    "must be numbers from 0": "must be non-negative integers",
    "versions must be numbers by kind": "versions must map each kind to an integer",
    "this cluster is under way": "this cluster is in progress",
    "is no kind of rows": "is not a kind of row",
    "} comes twice": "} appears twice",
    "is not under way any more: begin again": "is no longer in progress: start it again",
    "a row lacks a field": "a row is missing a field",
    "not a number from 1": "not a positive integer",
}


def reword_rejections(directory: Path) -> None:
    """Apply REWORDED to the sources in `directory`, so that even truncated messages are equal."""
    unused = set(REWORDED)
    for path in (directory / "heroctl_core" / "state").glob("*.py"):
        source = path.read_text()
        for old, new in REWORDED.items():
            if old in source:
                unused.discard(old)
                source = source.replace(old, new)
        path.write_text(source)
    assert not unused


def apply_with_current(history: History) -> Result:
    machine = StateMachine()
    outcomes = [repr(machine.apply(command, stamp)) for command, stamp in history]
    return outcomes, repr(machine.fingerprints())


@pytest.fixture(scope="module")
def theirs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[History], Result]]:
    """Yield a function that applies a history with the oracle."""
    directory = tmp_path_factory.mktemp("oracle")
    with tarfile.open(ORACLE) as sources:
        sources.extraction_filter = lambda member, _: member  # since 3.11.4 only
        sources.extractall(directory)
    reword_rejections(directory)
    requested = [sys.executable, "-P", str(PROGRAMS / "older_machine.py")]
    with subprocess.Popen(
        requested, env={"PYTHONPATH": str(directory)}, text=True, stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as older:  # fmt: skip
        assert older.stdin is not None and older.stdout is not None

        def ask(history: History) -> Result:
            log = [[command, stamp.index, stamp.time_ms] for command, stamp in history]
            assert older.stdin is not None and older.stdout is not None
            older.stdin.write(pack(log).hex() + "\n")
            older.stdin.flush()
            outcomes, prints = unpack(bytes.fromhex(older.stdout.readline()))
            return outcomes, prints

        yield ask
        older.stdin.close()


@st.composite
def metric_histories(draw: st.DrawFn) -> History:
    """Draw samples as a service sends them: in regular steps, sometimes late or repeated."""
    numbers = st.integers(-300, 300).map(lambda n: n / 4) | st.floats(allow_nan=False) | st.just(7)
    step = st.sampled_from([60_000, 60_000, 60_000, 1, -60_000, 0, 3_600_000])
    version = draw(st.integers(1, 2))
    time_ms = NOW_MS
    found: History = []
    for index in range(draw(st.integers(2, 30))):
        time_ms += draw(step)
        samples = [["cpu", {"node": node}, [[time_ms, draw(numbers)]]] for node in ("a", "b", "a")]
        parts = [13, version, index.to_bytes(16), time_ms, "operator", "test", [samples]]
        found.append((pack(parts), Stamp(index, time_ms)))
    return found


# The commands that both releases know, without extension calls, which need registration.
ALIKE = commands(tuple(kind for kind in range(1, 37) if kind != 35), newest=2)


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(history=metric_histories() | st.lists(ALIKE, max_size=30))
def test_two_releases_give_same_outcomes_and_fingerprints(
    theirs: Callable[[History], Result], history: History
) -> None:
    assert apply_with_current(history) == theirs(history)
