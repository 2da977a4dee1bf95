"""`scripts/demo-rebuild` with a network namespace for each machine, and MinIO as the bucket."""

from __future__ import annotations

import re

import pytest

from tests.harness.rebuild import check_rebuild_demo

pytestmark = pytest.mark.system


def test_cluster_is_rebuilt_on_three_new_addresses() -> None:
    output = check_rebuild_demo("--namespaces")
    assert re.findall(r"token work at (\S+):", output) == ["10.93.0.4", "10.93.0.5", "10.93.0.6"]
    assert output.count("--address") == 1, "join and recover find their own addresses"
