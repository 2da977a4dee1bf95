"""Nodes inside another program: `open`, `connect`, extensions, threads and shutdown."""
