"""The backup guide, the demos and restore tests, on separate machines with MinIO."""
