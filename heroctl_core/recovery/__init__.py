"""Restores, point-in-time recovery, restore tests and their reports."""
