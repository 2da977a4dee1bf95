"""A fixture that runs commands in the test's process."""

from __future__ import annotations

import pytest

from heroctl_cli.main import run
from tests.harness.cli.results import CheckedCli


@pytest.fixture
def heroctl(capsys: pytest.CaptureFixture[str]) -> CheckedCli:
    """Return a function that runs a command, checks its exit code and returns all its output."""

    def call(*words: object, code: int = 0) -> str:
        capsys.readouterr()
        result = run([str(word) for word in words])
        text = "".join(capsys.readouterr())
        assert result == code, text
        return text

    return call
