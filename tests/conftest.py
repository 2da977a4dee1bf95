"""Settings that apply to every test."""

from __future__ import annotations

import gc
import signal
from collections.abc import Generator, Iterator
from functools import cache

import botocore.session
import pytest
from hypothesis import HealthCheck, settings

# A busy machine is no defect of the code: no example may fail because it took long. The seed is
# fixed, so that a run judges the change under test. The "explore" profile looks for new faults.
settings.register_profile(
    "patient", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
settings.register_profile("few", settings.get_profile("patient"), max_examples=15)
settings.register_profile(
    "explore", settings.get_profile("patient"), derandomize=False, max_examples=2000
)
settings.load_profile("patient")

# A shell lets what it starts in the background ignore Ctrl-C, and so would the programs that tests
# start and interrupt.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Pause the garbage collector during collection, which creates only long-lived objects."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(scope="module", autouse=True)
def _freeze_long_lived_objects() -> None:
    """Exclude the objects that earlier test modules left behind from garbage collection.

    A full collection of pytest's heap stops every thread for up to half a second on a busy
    machine. That exceeds the election timeout of the nodes that run inside the test process, so
    their leader would step down at random moments. `heroctl server` freezes its heap likewise.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def _share_s3_descriptions() -> Iterator[None]:
    """Let botocore parse its description of S3 once, instead of once for every client."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(botocore.session, "create_loader", cache(botocore.session.create_loader))
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Escape lone surrogates in captured logs; xdist aborts the whole run if it has to send one."""
    report = yield
    report.sections = [
        (title, text.encode(errors="backslashreplace").decode()) for title, text in report.sections
    ]
    return report
