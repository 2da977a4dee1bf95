"""Restore tests on a scratch node and in a staging cluster."""
