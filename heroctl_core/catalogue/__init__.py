"""The service layer: permission checks, validation and encryption around the replicated state.

This package depends only on the `Replicator` interface, never on a Raft implementation.
"""
