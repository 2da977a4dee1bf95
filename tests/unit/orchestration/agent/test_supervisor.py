"""The supervisor's workers may run before its constructor has returned."""

from __future__ import annotations

from collections.abc import Callable
from concurrent import futures
from unittest.mock import Mock

from heroctl_core.orchestration.agent.supervisor import Supervisor
from tests.harness.polling import DEADLINE_S


def test_instance_that_is_found_during_the_start_is_supervised() -> None:
    controller = Mock()
    calls = []
    driver = Mock(list_instances=lambda: [Mock(config=Mock(job="web"))])

    def control(_name: str, reconcile: Callable[..., object], **_: object) -> Mock:
        calls.append(pool.submit(reconcile, "driver/process", None))
        futures.wait(calls, timeout=0.05)  # Give the worker a head start.
        return controller

    with futures.ThreadPoolExecutor(1) as pool:
        Supervisor(Mock(control=control), Mock(), {"process": driver}, *[Mock()] * 5)
        calls[0].result(DEADLINE_S)
    controller.enqueue.assert_called_once_with("web")
