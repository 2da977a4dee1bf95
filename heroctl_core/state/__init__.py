"""The replicated state machine: a pure function from commands to rows and outcomes.

This package uses no clock, randomness, I/O or logging, and must not depend on Raft, files or
callers' permissions.

The reason of a rejection is recorded in the audit log, which nodes compare, so it must stay the
same across releases. Its message is stored only in the request table, which nodes do not compare,
so it may be reworded. The exceptions are the messages that callers parse: the "operation N: "
prefix, the limit of metric series, and those in services/access_control/conflict_redaction.py.
"""
