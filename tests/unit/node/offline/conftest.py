"""Fixtures for a stopped node with some state and an archive of it."""

from tests.harness.backups.stopped_nodes import archive, node

__all__ = ["archive", "node"]
