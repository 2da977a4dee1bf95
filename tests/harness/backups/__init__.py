"""Nodes, archives and plans for the tests of backups and restores."""
