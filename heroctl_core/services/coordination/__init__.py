"""Locks, leader election and scheduled tasks."""
