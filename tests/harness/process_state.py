"""Keep what one test changes in its process from reaching the next test."""

from __future__ import annotations

import logging
import os
import resource
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE)
_LIMITS: Final = (resource.RLIMIT_NOFILE, resource.RLIMIT_FSIZE)
_LOGGERS: Final = ("", "heroctl", "heroctl.api")

Setting = tuple[Callable[[], Any], Callable[[Any], object]]  # A getter and a setter.


@contextmanager
def preserve_process_state() -> Iterator[None]:
    """Undo the block's changes to the settings that all tests of a process share."""
    with ExitStack() as stack:
        stack.callback(os.chdir, Path.cwd())
        for read, write in _list_settings():
            stack.callback(_restore_if_changed, (read, write), read())
        yield


def are_other_threads_asleep() -> bool:
    """Return whether no other thread of this process can run now. Without /proc, return True."""
    own_id = str(threading.get_native_id())
    try:
        others = [task for task in Path("/proc/self/task").glob("*") if task.name != own_id]
        return all(") S " in (task / "stat").read_text() for task in others)
    except OSError:  # A thread has just ended.
        return False


def _list_settings() -> Iterator[Setting]:
    yield os.environ.copy, _replace_environment
    yield _read_umask, os.umask  # Importing Patroni changes it.
    yield sys.gettrace, sys.settrace
    yield sys.getprofile, sys.setprofile
    yield sys.getrecursionlimit, sys.setrecursionlimit
    for number in _SIGNALS:
        yield partial(signal.getsignal, number), partial(signal.signal, number)
    for limit in _LIMITS:
        yield partial(resource.getrlimit, limit), partial(resource.setrlimit, limit)
    for logger in map(logging.getLogger, _LOGGERS):
        yield partial(getattr, logger, "level"), logger.setLevel
    for handler in logging.root.handlers:  # pytest keeps its own handlers for all tests.
        yield partial(getattr, handler, "formatter"), handler.setFormatter


def _restore_if_changed(setting: Setting, value: object) -> None:
    read, write = setting
    if read() != value:
        write(value)


def _read_umask() -> int:
    umask = os.umask(0o022)  # It can only be read by replacing it.
    os.umask(umask)
    return umask


def _replace_environment(variables: dict[str, str]) -> None:
    for name in os.environ.keys() - variables.keys():
        del os.environ[name]
    os.environ.update(variables.items() - os.environ.items())
