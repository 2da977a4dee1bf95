"""The log handler that drops lines instead of blocking, and summarizes floods."""

from __future__ import annotations

import fcntl
import logging
import os
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core import NonBlockingLogHandler, limits
from heroctl_core.base import log_handler
from tests.harness.polling import wait

log = logging.getLogger("heroctl.test")


@pytest.fixture(autouse=True)
def isolated_logger(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    parent = logging.getLogger("heroctl")
    monkeypatch.setattr(parent, "handlers", [])
    monkeypatch.setattr(parent, "propagate", False)
    monkeypatch.setattr(log_handler, "_REPORT_EVERY_S", 0.01)
    log.setLevel(logging.INFO)
    yield
    for handler in parent.handlers:
        handler.close()


def attach_handler(fd: int) -> NonBlockingLogHandler:
    handler = NonBlockingLogHandler(fd)
    logging.getLogger("heroctl").addHandler(handler)
    return handler


@pytest.mark.parametrize("blocking", [True, False])
def test_every_line_is_written_or_reported_as_dropped(*, blocking: bool) -> None:
    read_fd, write_fd = os.pipe()
    # The pipe starts full, so the handler cannot report any drop before the test reads from it.
    filler_bytes = os.write(write_fd, b"\n" * fcntl.fcntl(write_fd, fcntl.F_GETPIPE_SZ))
    os.set_blocking(write_fd, blocking)
    handler = attach_handler(write_fd)
    count = 2000
    with ThreadPoolExecutor(1) as pool, os.fdopen(read_fd) as reader:
        pool.submit(lambda: [log.info("%04d%s", n, "x" * 995) for n in range(count)]).result(60)
        dropped = log_handler.count_dropped_lines()
        assert 0 < dropped <= count - limits.LOG_QUEUE_BYTES // 1000
        assert f"dropped {dropped} log lines" in log_handler.list_drop_warnings()[0]

        reader.read(filler_bytes)
        written = []
        reported = 0
        while len(written) + reported < count:
            line = reader.readline()
            if report := re.match(r"dropped (\d+) log lines", line):
                reported += int(report[1])
            else:
                assert len(line) == 1000
                written.append(line)
        assert reported == dropped
        assert written == sorted(set(written))
        wait(lambda: not log_handler.list_drop_warnings())
    handler.close()
    os.close(write_fd)


def test_lines_that_cannot_be_written_are_counted() -> None:
    with Path("/dev/full").open("wb") as full:
        handler = attach_handler(full.fileno())
        log.info("lost")
        handler.flush()
        wait(lambda: handler.dropped_lines == 1, 30)
        handler.close()


def test_no_thread_is_left_to_write_after_close(tmp_path: Path) -> None:
    with (tmp_path / "log").open("wb") as file:
        before = set(threading.enumerate())
        attach_handler(file.fileno()).close()
        assert "heroctl-log" not in {thread.name for thread in set(threading.enumerate()) - before}


def test_a_repeating_warning_is_summarized(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with path.open("wb") as file:
        handler = attach_handler(file.fileno())
        for number in range(1000):
            log.warning("failure %d", number)
        log.warning("another problem")
        lines = path.read_text().splitlines()
        assert lines[limits.LOG_REPEATS_PER_MINUTE :] == ["another problem"]
        handler._repeats._window_end_s = 0.0
        wait(lambda: "suppressed 940 repeats" in path.read_text(), 30)
        assert path.read_text().endswith("heroctl.test: failure 999\n")
        handler.close()
