"""Settings that apply to every test, and the rules that divide the tests into tiers."""

from __future__ import annotations

import gc
import random
import signal
import socketserver
import time
from collections.abc import Generator, Iterator
from functools import cache, lru_cache
from pathlib import Path
from typing import Final

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.internal.conjecture import providers

from heroctl_core.base.clock import SystemClock
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.base.threads import process_end
from tests.harness import default_tier
from tests.harness.default_ports import claim_default_ports, forbid_default_ports
from tests.harness.default_schedules import wait_out_default_schedules
from tests.harness.injectors.late_threads import delay_background_threads
from tests.harness.node_kinds import NODE_KINDS
from tests.harness.process_state import preserve_process_state
from tests.harness.tiers import list_directory_markers

# A test with none of these markers is in the default tier.
_OTHER_TIERS: Final = frozenset({"process", "slow", "system", "long", "ceph"})
# Tests that use these fixtures are marked `process` automatically.
_PROCESS_FIXTURES: Final = frozenset({"killed", "rclone"})
_VIOLATIONS: Final = pytest.StashKey[list[str]]()

# A busy machine is no defect of the code: no example may fail because it took long. The seed is
# fixed, so that a run judges the change under test. The "explore" profile looks for new faults.
settings.register_profile(
    "patient",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=True,
    phases=set(Phase) - {Phase.explain},  # That phase runs git, which the default tier forbids.
)
settings.register_profile("few", settings.get_profile("patient"), max_examples=15)
settings.register_profile(
    "explore", settings.get_profile("patient"), derandomize=False, max_examples=2000
)
settings.load_profile("patient")

# A shell lets what it starts in the background ignore Ctrl-C, and so would the programs that tests
# start and interrupt.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shuffle", type=int, metavar="SEED", help="run the tests in random order")
    parser.addoption("--late-threads", action="store_true", help="delay background threads")


def pytest_configure() -> None:
    claim_default_ports()
    # A range that is first reserved inside another network namespace is hidden from other workers.
    find_free_ports(1)
    if settings().derandomize:
        # Hypothesis also draws constants from all imported modules, so the examples of a fixed seed
        # would depend on which tests ran before.
        providers._get_local_constants = lambda: providers._local_constants


def pytest_unconfigure() -> None:
    """Keep the exit from closing the nodes that tests have abandoned to imitate a crash."""
    for closer in list(process_end._closers):
        closer._unregister()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if (seed := terminalreporter.config.getoption("shuffle")) is not None:
        terminalreporter.write_line(f"test order: --shuffle {seed}")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Assign a test to its tier."""
    for marker in list_directory_markers(item.path):
        item.add_marker(marker)
    if _PROCESS_FIXTURES & set(item.fixturenames):
        item.add_marker("process")
    if _is_in_default_tier(item):
        item.add_marker(
            pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
        )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Shuffle the modules and the tests within each. A subset keeps the order of the whole run."""
    if (seed := config.getoption("shuffle")) is None:
        return

    @cache
    def draw_position(name: str) -> float:
        return random.Random(f"{seed} {name}").random()

    items.sort(
        key=lambda item: (draw_position(item.nodeid.partition("::")[0]), draw_position(item.nodeid))
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Run a test and its fixtures under the conditions of its tier."""
    with pytest.MonkeyPatch.context() as patch:
        if _is_in_default_tier(item) or item.get_closest_marker("slow"):
            random.seed(item.nodeid)
        if _is_in_default_tier(item):
            item.stash[_VIOLATIONS] = default_tier.forbid_processes_and_nodes(patch)
            default_tier.reduce_disk_work(patch)
            if not item.get_closest_marker("real_clock"):
                default_tier.pin_wall_clock(patch, _get_module_start_ns(item.path))
        else:
            wait_out_default_schedules(SystemClock())
        forbid_default_ports(patch, item.stash.setdefault(_VIOLATIONS, []))
        if item.config.getoption("late_threads"):
            delay_background_threads(patch)
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Fail a test that passed although it tried to use a forbidden process, node or port."""
    result = yield
    if violations := item.stash.get(_VIOLATIONS, None):
        pytest.fail(violations[0], pytrace=False)
    return result


def _is_in_default_tier(item: pytest.Item) -> bool:
    return _OTHER_TIERS.isdisjoint(marker.name for marker in item.iter_markers())


@lru_cache(maxsize=1)
def _get_module_start_ns(_module: Path) -> int:
    """Return when the current module started. Its shared fixtures never see time go back."""
    return time.monotonic_ns()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Pause the garbage collector during collection, which creates only long-lived objects."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(params=NODE_KINDS)
def node_kind(request: pytest.FixtureRequest) -> str:
    """Run the test once with an in-memory node and once with a real one."""
    return str(request.param)


@pytest.fixture(scope="module", autouse=True)
def _freeze_long_lived_objects() -> None:
    """Exclude the objects that earlier test modules left behind from garbage collection.

    A full collection of pytest's heap stops every thread for up to half a second on a busy
    machine. That exceeds the election timeout of the nodes that run inside the test process, so
    their leader would step down at random moments. `heroctl server` freezes its heap likewise.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def _preserve_process_state() -> Iterator[None]:
    with preserve_process_state():
        yield


@pytest.fixture(scope="session", autouse=True)
def _disable_instance_metadata() -> Iterator[None]:
    """Keep a command whose access key is refused from looking for this machine's IAM role."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        yield


@pytest.fixture(scope="session", autouse=True)
def _stop_socket_servers_promptly() -> Iterator[None]:
    """Let the standard library's servers notice a shutdown after 10 ms instead of 500 ms."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socketserver.BaseServer.serve_forever, "__defaults__", (0.01,))
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Escape lone surrogates in captured logs; xdist aborts the whole run if it has to send one."""
    report = yield
    report.sections = [
        (title, text.encode(errors="backslashreplace").decode()) for title, text in report.sections
    ]
    return report
