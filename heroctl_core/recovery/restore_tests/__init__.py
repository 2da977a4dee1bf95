"""Restore tests: restore the newest backup somewhere else, and check the result."""
