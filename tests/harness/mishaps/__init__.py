"""Cause mishaps to stored backups, and read what the cluster then claims about them."""
