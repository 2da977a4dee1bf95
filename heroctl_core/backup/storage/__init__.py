"""Backup destinations: the `BackupStorage` interface and an adapter for each storage type."""
