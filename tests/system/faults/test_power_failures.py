"""A sample of the states that a power failure can leave follows the rules of `tests.harness.power`.

tests/long/test_power_failures.py checks all of them.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.harness.power.recorder import record
from tests.harness.power.scenarios import SCENARIOS, find_violations
from tests.harness.power.scenarios.sqlite import find_sqlite_violations
from tests.harness.power.states import list_states

pytestmark = pytest.mark.system

SAMPLE = 3
# The long test runs each scenario in both journal modes.
SQLITE_SCENARIOS = (
    "journal-adoption",
    "wal-creation",
    "wal-deploy",
    "wal-restore",
    "journal-start",
    "wal-missing",
    "journal-recreated",
)
# Python runs this at startup. It skips the syncs of one kind of file.
WITHOUT_SYNCS = """
import os, stat
sync = os.fsync
os.fsync = os.fdatasync = lambda fd: stat.{is_skipped}(os.fstat(fd).st_mode) or sync(fd)
"""


# Of a command's two scenarios, the one with sudo covers more.
@pytest.mark.parametrize("name", [name for name in SCENARIOS if f"sudo-{name}" not in SCENARIOS])
def test_sample_of_states(name: str) -> None:
    violations = list(find_violations(name, SAMPLE))
    assert not violations, "\n".join(violations)


@pytest.mark.parametrize("name", SQLITE_SCENARIOS)
def test_sample_of_states_with_a_sqlite_file(name: str) -> None:
    violations = list(find_sqlite_violations(name, SAMPLE))
    assert not violations, "\n".join(violations)


@pytest.mark.parametrize(
    ("is_skipped", "symptom"), [("S_ISREG", "is not valid JSON"), ("S_ISDIR", "the node has []")]
)
def test_missing_sync_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_skipped: str, symptom: str
) -> None:
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_SYNCS.format(is_skipped=is_skipped))
    monkeypatch.syspath_prepend(tmp_path)
    violations = find_violations("first-open", sample=0)
    assert any(symptom in violation for violation in violations)


def test_model_keeps_only_what_posix_promises(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("old")
    with record(tmp_path) as recorder:
        for words in (
            ["sh", "-c", f"printf new >>{tmp_path}/next"],
            ["mv", tmp_path / "next", tmp_path / "file"],
            ["sync", tmp_path],
            ["echo", "renamed"],
            ["sync", tmp_path / "file"],
            ["echo", "synced"],
        ):
            recorder.run(words)
    found = {
        (state.output, state.tree["./file"].size, state.tree["./file"].content)
        for state in list_states(recorder.model)
    }
    assert found == {
        ("", 3, b"old"),
        ("renamed\n", 0, b""),
        ("renamed\n", 3, b""),
        ("renamed\nsynced\n", 3, b"new"),
    }


def test_change_that_the_model_misses_is_an_error(tmp_path: Path) -> None:
    program = "import os, sys; os.writev(os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY), [b'x'])"
    with pytest.raises(AssertionError, match="the model differs"), record(tmp_path) as recorder:
        recorder.run([sys.executable, "-c", program, tmp_path / "file"])
