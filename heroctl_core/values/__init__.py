"""The value types of the public API. Importing them does not load the Raft engine."""
