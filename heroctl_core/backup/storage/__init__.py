"""Backup destinations: the `Storage` interface and an adapter for each storage type."""
