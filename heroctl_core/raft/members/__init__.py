"""Cluster membership, and the reachability and capabilities of each member."""
