"""The replicated state machine: a pure function from commands to rows and outcomes.

This package uses no clock, randomness, I/O or logging, and must not depend on Raft, files or
callers' permissions.

Rejection messages are part of the replicated outcome. They are stored in the request table and in
Raft snapshots, and some are parsed elsewhere, so their wording must stay the same across releases.
"""
