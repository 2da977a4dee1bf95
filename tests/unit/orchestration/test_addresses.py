"""The check of a node's registered address."""

from __future__ import annotations

import pytest

from heroctl_core.orchestration.agent.ports import find_address_warning


@pytest.mark.parametrize(
    ("host", "address", "is_mistake"),
    [
        ("worker-1", "127.0.1.1", True),
        ("worker-1", "::1", True),
        ("worker-1", "10.0.0.1", False),
        ("worker-1", "worker-1", False),  # A job without ports does not resolve the name.
        ("localhost", "127.0.0.1", False),
        ("127.0.0.1", "127.0.0.1", False),
    ],
)
def test_name_on_loopback_is_a_mistake(host: str, address: str, is_mistake: bool) -> None:
    assert (find_address_warning(host, address) is not None) == is_mistake
