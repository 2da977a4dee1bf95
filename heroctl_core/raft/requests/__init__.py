"""Carry writes, reads and admin requests from callers to the leader and back."""
