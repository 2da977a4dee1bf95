"""The snapshot archive format, as specified in docs/internals/archive-format.md.

This package must not depend on Raft or the server.
"""
