"""The lines that a server writes to stderr: text for people, JSON for programs, priorities for
systemd's journal."""

from __future__ import annotations

import json
import logging
import os
import re
from collections.abc import Iterator

import pytest

from heroctl_cli.terminal import logs
from heroctl_core.config.model import Log

LOGGER = logging.getLogger("heroctl.api")


@pytest.fixture(autouse=True)
def logging_as_before() -> Iterator[None]:
    """Gives the test runner its handlers back."""
    root, ours = logging.getLogger(), logging.getLogger("heroctl")
    handlers, levels = root.handlers[:], (root.level, ours.level)
    yield
    root.handlers[:] = handlers
    root.setLevel(levels[0])
    ours.setLevel(levels[1])


def test_text_is_one_line_with_the_extra_fields(capfd: pytest.CaptureFixture[str]) -> None:
    """A line break in a message cannot pretend to be another record."""
    logs.log_to_stderr()
    LOGGER.warning("no %s\nfoo", "way", extra={"status": 503, "path": "/v1/jobs"})
    line = capfd.readouterr().err
    assert re.fullmatch(
        r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z WARNING heroctl\.api: no way\\nfoo"
        r" status=503 path=/v1/jobs\n",
        line,
    ), line


def test_words_of_callers_do_not_reach_a_terminal_raw(capfd: pytest.CaptureFixture[str]) -> None:
    """Whoever reads the log in one must not have it cleared, or see a line overwritten."""
    logs.log_to_stderr()
    LOGGER.warning("no \x1b[2J%s", "way\r", extra={"path": "/\x9b1m\u202e"})
    line = capfd.readouterr().err
    assert line.endswith(r"no \u001b[2Jway\r path=/\u009b1m\u202e" + "\n"), line


def test_json_has_the_same_keys_in_every_line(capfd: pytest.CaptureFixture[str]) -> None:
    """Extra fields come beside them, and cannot take the place of one."""
    logs.log_to_stderr()
    logs.apply_log_config(Log(format="json"), node="n1")
    try:
        raise ValueError("two\nlines")
    except ValueError:
        LOGGER.exception("broken", extra={"node": "liar", "request_id": "ab", "odd": {1}})
    line = json.loads(capfd.readouterr().err)
    assert line.pop("time").endswith("Z") and "ValueError: two\nlines" in line.pop("exception")
    assert line == {
        "level": "error",
        "logger": "heroctl.api",
        "message": "broken",
        "node": "n1",
        "request_id": "ab",
        "odd": "{1}",
    }


def test_the_level_counts_for_our_own_loggers(capfd: pytest.CaptureFixture[str]) -> None:
    """A library at `debug` would write down tokens and signatures."""
    logs.log_to_stderr()
    library = logging.getLogger("botocore.auth")
    for level, told in (("debug", "dw"), ("error", "")):
        logs.apply_log_config(Log(level=level), node="n1")
        LOGGER.debug("d")
        LOGGER.warning("w")
        library.debug("Authorization: AWS4-HMAC-SHA256")
        err = capfd.readouterr().err
        assert "".join(line[-1] for line in err.splitlines()) == told


@pytest.mark.parametrize("form", ["text", "json"])
def test_the_journal_gets_priorities(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    """<4> is a warning (sd-daemon(3)); only when stderr is the journal and not a file."""
    status = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino}")
    logs.log_to_stderr()
    logs.apply_log_config(Log(format=form), node="n1")
    LOGGER.warning("w")
    assert capfd.readouterr().err.startswith("<4>" + ("{" if form == "json" else "WARNING"))
    monkeypatch.setenv("JOURNAL_STREAM", "1:1")
    logs.apply_log_config(Log(format=form), node="n1")
    LOGGER.warning("w")
    assert not capfd.readouterr().err.startswith("<")
