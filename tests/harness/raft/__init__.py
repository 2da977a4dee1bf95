"""Logs, data directories, hellos and transports for the tests of the Raft engine."""
