"""Continuous backup, which uploads the changes between snapshots to every destination."""
