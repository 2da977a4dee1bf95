"""Tests for the server's log formats: text, JSON and journal priorities."""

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
def restore_logging() -> Iterator[None]:
    """Restore pytest's log handlers after the test."""
    root = logging.getLogger()
    ours = logging.getLogger("heroctl")
    handlers = root.handlers[:]
    levels = (root.level, ours.level)
    yield
    root.handlers[:] = handlers
    root.setLevel(levels[0])
    ours.setLevel(levels[1])


def test_text_record_is_one_line_with_extra_fields(capfd: pytest.CaptureFixture[str]) -> None:
    logs.log_to_stderr()
    LOGGER.warning("no %s\nfoo", "way", extra={"status": 503, "path": "/v1/jobs"})
    line = capfd.readouterr().err
    assert re.fullmatch(
        r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z WARNING heroctl\.api: no way\\nfoo"
        r" status=503 path=/v1/jobs\n",
        line,
    ), line


def test_control_characters_are_escaped_in_text_logs(capfd: pytest.CaptureFixture[str]) -> None:
    logs.log_to_stderr()
    LOGGER.warning("no \x1b[2J%s", "way\r", extra={"path": "/\x9b1m\u202e"})
    line = capfd.readouterr().err
    assert line.endswith(r"no \u001b[2Jway\r path=/\u009b1m\u202e" + "\n"), line


def test_extra_fields_cannot_override_standard_json_keys(capfd: pytest.CaptureFixture[str]) -> None:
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


def test_access_log_can_be_switched_on_and_off(capfd: pytest.CaptureFixture[str]) -> None:
    logs.log_to_stderr()
    for requests in (True, False):
        logs.apply_log_config(Log(level="warning", requests=requests), node="n1")
        LOGGER.debug("answered")
        assert ("answered" in capfd.readouterr().err) == requests


def test_level_applies_only_to_heroctl_loggers(capfd: pytest.CaptureFixture[str]) -> None:
    """Libraries at `debug` would log tokens and signatures."""
    logs.log_to_stderr()
    library = logging.getLogger("botocore.auth")
    for level, expected in (("debug", "dw"), ("error", "")):
        logs.apply_log_config(Log(level=level), node="n1")
        LOGGER.debug("d")
        LOGGER.warning("w")
        library.debug("Authorization: AWS4-HMAC-SHA256")
        err = capfd.readouterr().err
        assert "".join(line[-1] for line in err.splitlines()) == expected


@pytest.mark.parametrize("form", ["text", "json"])
def test_priority_prefix_is_added_only_for_the_journal(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    """<4> means warning; see sd-daemon(3)."""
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
