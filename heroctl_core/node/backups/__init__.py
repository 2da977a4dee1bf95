"""Build and check a node's backup services."""
