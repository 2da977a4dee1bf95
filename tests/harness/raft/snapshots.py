"""Make a real node compact its log."""

from __future__ import annotations

from heroctl_core import ControlPlane
from tests.harness.polling import DEADLINE_S, wait


def write_raft_snapshot(plane: ControlPlane) -> None:
    """Return once a Raft snapshot covers every entry that the node has applied by now."""
    runtime = plane._runtime
    node = runtime.node
    assert node is not None
    applied_index = node.core.applied_index

    def is_covered() -> bool:
        if node.log.dump is not None and node.log.dump.index >= applied_index:
            return True
        node.begin_dump()  # This does nothing while another snapshot is being written.
        return False

    wait(lambda: runtime.call(is_covered).result(DEADLINE_S))
