"""Setup and recovery from site loss, `scripts/demo-rebuild`, with real nodes and an S3 server."""

from __future__ import annotations

import pytest

from tests.harness.rebuild import check_rebuild_demo

pytestmark = pytest.mark.long


def test_cluster_is_rebuilt_from_bucket_and_kit() -> None:
    check_rebuild_demo()
