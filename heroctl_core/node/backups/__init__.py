"""Build and run a node's backup services."""
