"""Nodes and clients on slow or broken links, and behind a proxy."""
