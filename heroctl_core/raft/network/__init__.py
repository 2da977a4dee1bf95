"""Connections between nodes: dialing, accepting, authentication and encryption."""
