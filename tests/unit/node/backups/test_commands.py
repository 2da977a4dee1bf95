"""The waits of `cp.backups` end when the node stops."""

from __future__ import annotations

import pytest

from heroctl_core.errors import NodeFault
from heroctl_core.node.backups.commands import LocalBackupCommands
from heroctl_core.services.access_control.authorization import OPERATOR
from tests.harness.backups.repairing_node import fail_with
from tests.harness.in_memory.memory_node import MemoryNode


def test_poll_for_a_restore_test_fails_once_the_node_has_stopped(tmp_path):
    check_running = fail_with(NodeFault("this node is closed"))
    commands = LocalBackupCommands(MemoryNode(tmp_path), OPERATOR, check_running)
    with pytest.raises(NodeFault):
        commands.list_backup_tests("awaited")
