"""A node's data directory: its layout, its identity and the checks before it is used."""
