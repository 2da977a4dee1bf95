"""Continuous backup: what changes between two snapshots is at every destination within seconds."""
