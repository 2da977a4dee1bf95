"""Exact limits on the work of writes, reads, backups and restores."""
