"""The services of a node, such as `cp.jobs`. They check permissions, validate, and encrypt.

This package depends only on the `Replicator` interface, never on a Raft implementation.
"""
