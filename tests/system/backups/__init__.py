"""The documented backup commands, the demos and restore tests, on separate machines with MinIO."""
