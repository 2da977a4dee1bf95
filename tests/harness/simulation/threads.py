"""Run unmodified threaded code in a fixed order and in simulated time.

Each thread becomes a greenlet that runs until it waits. Time stands still until all of them wait,
and then moves to the earliest deadline. Real threads that already exist keep the real functions.
"""

from __future__ import annotations

import _thread
import asyncio
import importlib
import math
import os
import pkgutil
import queue
import random
import select
import selectors
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from types import FunctionType
from typing import Any, Final, cast
from unittest.mock import patch

from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]

from heroctl_core.base.clock import SystemClock

_PACKAGES: Final = ("heroctl_core", "heroctl_cli")
_START_S: Final = 1_795_003_200  # 2026-11-18T12:00:00Z
_SHORTEST_WAIT_S: Final = 0.0001  # Even a thread that polls without a pause lets time pass.
_SHORTEST_POLL_S: Final = 0.01
_ENDLESS_S: Final = 3600
_real_epoll: Final = select.epoll
_real_recv: Final = socket.socket.recv


@dataclass(slots=True)
class _Task:
    """A thread, and what it is waiting for."""

    runner: greenlet
    process: str
    is_ready: Callable[[], object] = bool
    deadline_s: float = 0.0


class _Scheduler:
    """The threads and the time. The main thread runs the others whenever it waits."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.tasks: dict[threading.Thread, _Task] = {}
        self.suspended_s: dict[str, float] = {}  # Since when each process has been suspended.
        self.clock_lags_s: dict[str, float] = {}
        self.timer_slack_s = 0.0
        self.main = self.current = _Task(getcurrent(), "")

    def wait(self, is_ready: Callable[[], object], timeout_s: float | None) -> bool:
        if is_ready():
            return True
        task = self.current
        task.is_ready = is_ready
        task.deadline_s = math.inf
        if timeout_s is not None:
            if timeout_s >= _SHORTEST_POLL_S:
                timeout_s = max(timeout_s, self.timer_slack_s)
            task.deadline_s = self.now_s + max(timeout_s, _SHORTEST_WAIT_S)
        if task is self.main:
            self._run_other_tasks()
        else:
            loop = asyncio._get_running_loop()  # asyncio knows only the system's threads.
            asyncio._set_running_loop(None)
            self.main.runner.switch()
            asyncio._set_running_loop(loop)
        return bool(is_ready())

    def _run_other_tasks(self) -> None:
        main = self.main
        limit_s = self.now_s + _ENDLESS_S
        while not main.is_ready() and self.now_s < main.deadline_s:
            assert self.now_s < limit_s, "the main thread waits forever"
            is_idle = True
            next_s = main.deadline_s
            for task in list(self.tasks.values()):
                if task.process in self.suspended_s:
                    continue
                if task.deadline_s <= self.now_s or task.is_ready():
                    is_idle = False
                    self.resume(task, task.runner.switch)
                elif task.deadline_s < next_s:
                    next_s = task.deadline_s
            if is_idle:
                self.now_s = next_s

    def resume(self, task: _Task, switch: Callable[[], object]) -> None:
        self.current = task
        try:
            switch()
        finally:
            self.current = self.main


_scheduler: Final = _Scheduler()


def let_time_pass(seconds: float) -> None:
    """Run the other threads for this much simulated time."""
    _scheduler.wait(bool, seconds)


def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Run the other threads until a condition that never blocks holds. Return whether it does."""
    return _scheduler.wait(condition, seconds)


@contextmanager
def slow_down_polling(interval_s: float) -> Iterator[None]:
    """Extend short timeouts to `interval_s`, which makes a long wait cheaper to simulate."""
    with patch.object(_scheduler, "timer_slack_s", interval_s):
        yield


def skip_time(seconds: float) -> None:
    """Move the clocks forward without running any thread, as if all machines were suspended."""
    _scheduler.now_s += seconds


def get_process() -> str:
    """Return the name of the simulated process to which the calling thread belongs."""
    return _scheduler.current.process


@contextmanager
def start_process(name: str) -> Iterator[None]:
    """Assign the threads that the block starts, and their descendants, to the process `name`."""
    with patch.object(_scheduler.main, "process", name):
        yield


def suspend_process(name: str) -> None:
    """Stop running the threads of a process, including the caller if it is one of them."""
    _scheduler.suspended_s.setdefault(name, _scheduler.now_s)
    if get_process() == name:
        _scheduler.wait(lambda: name not in _scheduler.suspended_s, None)


def resume_process(name: str, *, has_clock_stopped: bool = False) -> None:
    """Continue a process. Its monotonic clock may have stood still, as when a machine sleeps."""
    passed_s = _scheduler.now_s - _scheduler.suspended_s.pop(name, _scheduler.now_s)
    if has_clock_stopped:
        _scheduler.clock_lags_s[name] = _scheduler.clock_lags_s.get(name, 0.0) + passed_s
        for task in _scheduler.tasks.values():
            if task.process == name:
                task.deadline_s += passed_s


def end_process(name: str) -> None:
    """Unwind the remaining threads of a process."""
    tasks = _scheduler.tasks
    while threads := [thread for thread, task in tasks.items() if task.process == name]:
        task = tasks[threads[0]]
        _scheduler.resume(task, task.runner.throw)
        if task.runner.dead:
            tasks.pop(threads[0], None)


def _start_thread(thread: threading.Thread) -> None:
    active = vars(threading)["_active"]

    def run() -> None:
        active[thread.ident] = thread
        try:
            thread.run()
        finally:
            del active[thread.ident]
            del _scheduler.tasks[thread]

    runner = greenlet(run, _scheduler.main.runner)
    vars(thread)["_ident"] = id(runner)
    _scheduler.tasks[thread] = _Task(runner, get_process())


def _is_alive(thread: threading.Thread) -> bool:
    return thread in _scheduler.tasks or thread is threading.main_thread()


def _join_thread(thread: threading.Thread, timeout: float | None = None) -> None:
    _scheduler.wait(lambda: not _is_alive(thread), timeout)


def _get_ident() -> int:
    runner = getcurrent()
    return _thread.get_ident() if runner.parent is None else id(runner)


class _Lock:
    def __init__(self) -> None:
        self._tokens = [None]

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking and not self._tokens:
            _scheduler.wait(self._tokens.__len__, None if timeout < 0 else timeout)
        is_free = bool(self._tokens)
        self._tokens.clear()
        return is_free

    def release(self, *_: object) -> None:
        self._tokens.append(None)

    def locked(self) -> bool:
        return not self._tokens

    __enter__ = acquire
    __exit__ = release


class _SimpleQueue(deque[object]):
    put = put_nowait = deque.append

    def get(self, block: bool = True, timeout: float | None = None) -> object:
        if block:
            _scheduler.wait(self.__len__, timeout)
        return self.get_nowait()

    def get_nowait(self) -> object:
        if self.empty():
            raise queue.Empty
        return self.popleft()

    def empty(self) -> bool:
        return not self


class _Epoll:
    def __init__(self) -> None:
        self._epoll = _real_epoll()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._epoll, name)

    def poll(self, timeout_s: float = -1, _max_events: int = -1) -> list[tuple[int, int]]:
        events: list[tuple[int, int]] = []

        def has_events() -> bool:
            if not events:  # An edge-triggered event is reported only once.
                events.extend(self._epoll.poll(0, 16))
            return bool(events)

        _scheduler.wait(has_events, None if timeout_s < 0 else timeout_s)
        return events


def _receive(connection: socket.socket, *arguments: int) -> bytes:
    if connection.getblocking():
        poller = select.poll()
        poller.register(connection, select.POLLIN)
        if not _scheduler.wait(lambda: poller.poll(0), connection.gettimeout()):
            raise TimeoutError("timed out")
    return _real_recv(connection, *arguments)


def _read_monotonic_s() -> float:
    return _scheduler.now_s - _scheduler.clock_lags_s.get(_scheduler.current.process, 0.0)


def _limit_to_this_thread(real: Callable[..., object], simulated: Callable[..., object]) -> object:
    """Return a function that is `real` for other threads, such as those left by earlier tests."""
    simulating = _thread.get_ident()

    def call(*arguments: object, **options: object) -> object:
        function = simulated if _thread.get_ident() == simulating else real
        return function(*arguments, **options)

    return call


@cache
def _find_replacements() -> list[tuple[object, str, object]]:
    """Return each global name that refers to time, chance or blocking, with its replacement."""
    replacements: dict[int, object] = {
        id(time.monotonic): _read_monotonic_s,
        id(time.perf_counter): _read_monotonic_s,
        id(time.monotonic_ns): lambda: int(_read_monotonic_s() * 1e9),
        id(time.time): lambda: _START_S + _scheduler.now_s,
        id(time.time_ns): lambda: int((_START_S + _scheduler.now_s) * 1e9),
        id(time.sleep): let_time_pass,
        id(os.urandom): random.randbytes,
        id(_thread.allocate_lock): _Lock,
        id(threading.Lock): _Lock,
        id(threading.RLock): vars(threading)["_PyRLock"],
        id(threading.get_ident): _get_ident,
        id(queue.SimpleQueue): _SimpleQueue,
        id(select.epoll): _Epoll,
    }
    # A module that was imported during a simulation would keep the replacements.
    for package in _PACKAGES:
        for found in pkgutil.walk_packages(__import__(package).__path__, f"{package}."):
            if not found.name.endswith("__main__"):
                importlib.import_module(found.name)
    product = [module for name, module in sys.modules.items() if name.startswith(_PACKAGES)]
    names: list[tuple[object, str, object]] = []
    for module in (os, queue, random, select, threading, time, *product):
        for name, value in vars(module).items():
            if id(value) in replacements:
                names.append((module, name, replacements[id(value)]))
            elif isinstance(value, _thread.LockType) and module in product:
                names.append((module, name, _Lock()))
    return names


@contextmanager
def simulate_threads(seed: str) -> Iterator[None]:
    """Replace the threads, clocks and random bytes of this process inside the block."""
    replacements = [
        *_find_replacements(),
        (SystemClock, "monotonic_s", staticmethod(_read_monotonic_s)),
        (selectors.EpollSelector, "_selector_cls", _Epoll),
        (socket.socket, "recv", _receive),
        (threading.Thread, "start", _start_thread),
        (threading.Thread, "join", _join_thread),
        (threading.Thread, "is_alive", _is_alive),
    ]
    random.seed(seed)
    _scheduler.now_s = 1000.0
    _scheduler.suspended_s.clear()
    _scheduler.clock_lags_s.clear()
    with ExitStack() as stack:
        for owner, name, simulated in replacements:
            value = simulated
            if simulated is _Lock or isinstance(simulated, FunctionType):
                value = _limit_to_this_thread(getattr(owner, name), cast("Any", simulated))
            stack.enter_context(patch.object(owner, name, value))
        try:
            yield
        finally:
            for process in {task.process for task in _scheduler.tasks.values()}:
                end_process(process)
