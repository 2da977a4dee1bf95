"""The durable Raft log, stored as records in frames in segment files."""
