"""One Raft member: elections, replication and compaction around pysyncobj."""
